package bootclock

import "golang.org/x/sys/unix"

// On macOS this clock keeps running during sleep, like CLOCK_BOOTTIME on Linux.
const bootClockID = unix.CLOCK_MONOTONIC_RAW
