//go:build linux || darwin

package mortise

import "github.com/mortise-lock/mortise/proto/bootclock"

// leaseClock is monotonic and advances while the host is suspended.
var leaseClock = bootclock.Now
