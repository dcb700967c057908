package loadgen

import (
	"syscall"
	"time"
)

// cpuTime returns the user and system time of this process, or 0 if it is unavailable.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
