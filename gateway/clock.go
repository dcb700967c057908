package gateway

import (
	"time"

	"golang.org/x/sys/unix"
)

// boottime reads a clock that goes on while the host is suspended: a
// renewal or a frame that slept through a suspension with this gateway must
// count as old.
func boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(bootClockID, &ts); err != nil {
		// Kernels without it are older than any that Go runs on.
		panic("gateway: reading the boot clock: " + err.Error())
	}
	return time.Duration(ts.Nano())
}
