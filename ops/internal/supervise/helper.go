package supervise

import (
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// The values of argv[0] that select a helper. argv[1] is the descriptor of its socket to its parent.
const (
	guardName    = "lock-run-guard"
	witnessName  = "lock-run-witness"
	launcherName = "lock-run-launcher"
)

// The helper processes run inside init for two reasons. First, main has not yet changed
// the inherited signal dispositions. Second, init is locked to the main thread, which runWitness, ptrace and the
// command's parent-death signal rely on.
func init() {
	if len(os.Args) < 2 || !slices.Contains([]string{guardName, witnessName, launcherName}, os.Args[0]) {
		return
	}
	fd, err := strconv.Atoi(os.Args[1])
	if err != nil {
		return
	}
	syscall.CloseOnExec(fd)
	conn := os.NewFile(uintptr(fd), "parent")
	switch os.Args[0] {
	case guardName:
		runGuard(conn)
	case witnessName:
		runWitness(conn)
	case launcherName:
		runLauncher(conn, os.Args[2], os.Args[3:])
	}
	syscall.Exit(0) // os.Exit sleeps for a second under the race detector
}

// startHelper starts this program as the named helper, with the files and environment of cmd, and returns a socket
// connected to it.
func startHelper(cmd *exec.Cmd, name string) (_ *os.File, err error) {
	cmd.Path, err = ownProgram()
	if err != nil {
		return nil, err
	}
	// The helper inherits its end of the socket under the same descriptor number. ExtraFiles would overwrite
	// descriptor 3, which the user may have opened for the command.
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fds[1])
	unix.CloseOnExec(fds[0])
	cmd.Args = []string{name, strconv.Itoa(fds[1])}
	if err = unix.SetNonblock(fds[0], true); err == nil { // deadlines need a non-blocking descriptor
		err = cmd.Start()
	}
	if err != nil {
		unix.Close(fds[0])
		return nil, err
	}
	return os.NewFile(uintptr(fds[0]), name), nil
}

// notifyForwarded subscribes to the signals that are forwarded to the job. Ignored signals stay ignored, so that the
// command inherits that disposition.
func notifyForwarded() chan os.Signal {
	c := make(chan os.Signal, 64)
	for _, s := range []os.Signal{
		unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2, unix.SIGWINCH,
	} {
		if !signal.Ignored(s) {
			signal.Notify(c, s)
		}
	}
	return c
}
