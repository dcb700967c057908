package supervise

import (
	"errors"
	"syscall"
)

var errNoPause = errors.New("macOS cannot keep processes paused, because any CONT signal continues them")

// CheckPause returns the reason why Options.MaxSuspend is not supported.
func CheckPause() error { return errNoPause }

func pauseProcess(int) (attached, traced bool, _ error) { return false, false, errNoPause }

func resumeThread(int, syscall.WaitStatus) {}
