package bootclock

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// readClock bypasses the scheduler, since the call cannot block. unix.ClockGettime would wake the runtime's monitor
// thread in an idle process.
func readClock(ts *unix.Timespec) error {
	_, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(ts)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}
