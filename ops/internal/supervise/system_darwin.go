package supervise

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const hasSubreaper = false

func setSubreaper(bool) error { return nil }

func commandAttributes() *syscall.SysProcAttr { return nil }

func ownProgram() (string, error) { return os.Executable() }

func checkPIDNamespace() error { return nil }

func processTable() []process {
	const zombie = 5 // SZOMB in sys/proc.h

	all, _ := unix.SysctlKinfoProcSlice("kern.proc.all") // Run rejects an empty table
	table := make([]process, len(all))
	for i, p := range all {
		table[i] = process{
			processID: processID{int(p.Proc.P_pid), p.Proc.P_starttime.Nano()},
			parent:    int(p.Eproc.Ppid),
			group:     int(p.Eproc.Pgid),
			exited:    p.Proc.P_stat == zombie,
		}
	}
	return table
}
