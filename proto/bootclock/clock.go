// Package bootclock reads the monotonic clock on which nodes and gateways measure leases and frame timestamps. Unlike
// Go's monotonic clock, this clock advances while the host is suspended, so a frame delayed by a suspension is seen as
// stale.
package bootclock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Now returns the time since the host booted. Each call is a system call.
func Now() time.Duration {
	var ts unix.Timespec
	if err := readClock(&ts); err != nil {
		panic("bootclock: " + err.Error()) // every kernel that Go supports has this clock
	}
	return time.Duration(ts.Nano())
}
