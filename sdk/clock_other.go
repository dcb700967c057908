//go:build !linux && !darwin

package mortise

import "time"

var processStart = time.Now()

// leaseClock falls back to Go's monotonic clock, which may stop while the host is suspended. The offset avoids time 0,
// which package core treats as unset.
func leaseClock() time.Duration { return time.Since(processStart) + time.Hour }
