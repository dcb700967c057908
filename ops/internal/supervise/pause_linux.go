package supervise

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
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

// pauseProcess makes all threads of a process stop before they return to user mode. The calling thread becomes their
// tracer. It reports whether it has attached to any, and whether any has another tracer.
//
// It spares the guard of a nested job, which must go on enforcing its own lease.
func pauseProcess(pid int) (attached, traced bool, _ error) {
	dir := "/proc/" + strconv.Itoa(pid)
	if name, _ := os.ReadFile(dir + "/comm"); string(name) == guardName+"\n" {
		return false, false, nil
	}
	threads, _ := os.ReadDir(dir + "/task") // it may have exited since the scan
	for _, thread := range threads {
		tid, _ := strconv.Atoi(thread.Name())
		if ptrace(unix.PTRACE_INTERRUPT, tid, 0) == nil { // it is a tracee already
			continue
		}
		err := attach(tid)
		switch {
		case err == nil:
			attached = true
		case tracerOf(tid) != 0:
			traced = true
		case attach(tid) == nil: // another tracer has just detached
			attached = true
		case !hasExited(tid):
			return attached, traced, err
		}
	}
	return attached, traced, nil
}

func attach(tid int) error {
	err := ptrace(unix.PTRACE_SEIZE, tid, unix.PTRACE_O_EXITKILL)
	if err == nil {
		_ = ptrace(unix.PTRACE_INTERRUPT, tid, 0) // fails only if the thread has exited
	}
	return err
}

func hasExited(tid int) bool {
	fields := statFields(tid)
	return len(fields) == 0 || fields[0] == "Z" || fields[0] == "X"
}

// tracerOf returns the thread that traces a thread, or 0.
func tracerOf(tid int) int {
	tracer, _ := strconv.Atoi(statusField(tid, "TracerPid"))
	return tracer
}

// statusField returns a field of a thread's status, or "" if the thread does not exist.
func statusField(tid int, name string) string {
	status, _ := os.ReadFile("/proc/" + strconv.Itoa(tid) + "/status")
	_, rest, _ := strings.Cut(string(status), "\n"+name+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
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
