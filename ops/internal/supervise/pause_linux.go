package supervise

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// CheckPause returns an error unless this system lets a process trace its children, which Options.MaxSuspend needs.
func CheckPause() error {
	self, _ := ownProgram()
	// The child stops before its first instruction.
	pid, err := syscall.ForkExec(self, []string{self}, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{Ptrace: true}})
	if err != nil {
		return fmt.Errorf("ptrace is not permitted: %w", err)
	}
	traced := false
	for {
		var status syscall.WaitStatus
		if _, err := syscall.Wait4(pid, &status, 0, nil); errors.Is(err, syscall.EINTR) {
			continue
		}
		if !status.Stopped() {
			break
		}
		traced = true
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	if !traced {
		return errors.New("ptrace is not permitted by a system call filter")
	}
	return nil
}

// pauseProcess makes all threads of a process stop before they return to user mode, and reports whether any of them was
// running. The calling thread becomes their tracer.
func pauseProcess(pid int) (changed bool, _ error) {
	threads, _ := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task") // it may have exited since the scan
	for _, thread := range threads {
		tid, _ := strconv.Atoi(thread.Name())
		if ptrace(unix.PTRACE_INTERRUPT, tid, 0) == nil { // it is a tracee already
			continue
		}
		err := ptrace(unix.PTRACE_SEIZE, tid, unix.PTRACE_O_EXITKILL)
		if err == nil {
			changed = true
			_ = ptrace(unix.PTRACE_INTERRUPT, tid, 0) // fails only if the thread has exited
		} else if canRun(tid) {
			return changed, err
		}
	}
	return changed, nil
}

// canRun reports whether a thread exists and is not held by another tracer, such as the guard of a nested job.
func canRun(tid int) bool {
	fields := statFields(tid)
	return len(fields) > 0 && fields[0] != "Z" && fields[0] != "X" && fields[0] != "t"
}

// resumeThread detaches a thread that has reported a stop. If it stopped at the delivery of a signal, it receives that
// now. A thread of a process that job control has stopped stays stopped.
func resumeThread(tid int, stop syscall.WaitStatus) {
	var signal syscall.Signal
	if event := stop >> 16; event == 0 {
		signal = stop.StopSignal()
	}
	_ = ptrace(unix.PTRACE_DETACH, tid, uintptr(signal)) // fails only if the thread has been killed
}

func ptrace(request uintptr, tid int, data uintptr) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, request, uintptr(tid), 0, data, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
