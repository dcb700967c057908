package bootclock

import "golang.org/x/sys/unix"

// readClock reads a clock that keeps running during sleep on macOS, like CLOCK_BOOTTIME on Linux.
func readClock(ts *unix.Timespec) error { return unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, ts) }
