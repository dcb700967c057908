package supervise

import (
	"bytes"
	"errors"
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const hasSubreaper = true

// setSubreaper controls whether this process becomes the parent of its orphaned descendants.
func setSubreaper(on bool) error {
	var arg uintptr
	if on {
		arg = 1
	}
	return unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, arg, 0, 0, 0)
}

// commandAttributes makes the kernel kill the command, though not its descendants, when the guard dies. This
// matters if the supervisor is killed at the same time.
func commandAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// ownProgram returns a path to the running program that survives the replacement of its file.
func ownProgram() (string, error) { return "/proc/self/exe", nil }

// checkPIDNamespace returns an error unless the PIDs in /proc are the ones that kill(2) takes.
func checkPIDNamespace() error {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return errors.New("/proc is missing or belongs to another PID namespace; mount it, as unshare " +
			"--mount-proc does")
	}
	return nil
}

// processTable lists all visible processes. It is not an atomic snapshot.
func processTable() []process {
	entries, _ := os.ReadDir("/proc") // Run rejects an empty table
	var table []process
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if p, ok := readProcess(pid); ok {
				table = append(table, p)
			}
		}
	}
	return table
}

// statFields returns the status of a process or a thread, or nothing if it does not exist. The fields start after the
// name, which is in parentheses and may contain any character.
func statFields(id int) []string {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(id) + "/stat")
	return strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
}

func readProcess(pid int) (process, bool) {
	const state, parent, group, threads, start = 0, 1, 2, 17, 19
	fields := statFields(pid)
	if len(fields) <= start {
		return process{}, false
	}
	number := func(i int) int64 {
		n, _ := strconv.ParseInt(fields[i], 10, 64)
		return n
	}
	return process{
		processID: processID{pid, number(start)},
		parent:    int(number(parent)),
		group:     int(number(group)),
		// The state is that of the main thread, which can exit before the others.
		exited: (fields[state] == "Z" || fields[state] == "X") && number(threads) <= 1,
	}, true
}
