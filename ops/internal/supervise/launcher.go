package supervise

import (
	"errors"
	"os"
	"strconv"
	"syscall"
)

// launcher is the guard's handle on the process that becomes the command. That process inherits the guard's process
// group, and waits until the guard has left it.
type launcher struct {
	pid      int
	conn     *os.File
	launched bool
}

// startLauncher starts the launcher of a command, which is given as its path followed by argv.
func startLauncher(command [][]byte) (*launcher, error) {
	if err := setSubreaper(true); err != nil {
		return nil, err
	}
	self, err := ownProgram()
	if err != nil {
		return nil, err
	}
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, err
	}
	defer syscall.Close(fds[1])
	syscall.CloseOnExec(fds[0])
	argv := []string{launcherName, strconv.Itoa(fds[1])}
	for _, word := range command {
		argv = append(argv, string(word))
	}
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: commandAttributes()}
	pid, err := syscall.ForkExec(self, argv, attr)
	if err != nil {
		syscall.Close(fds[0])
		return nil, err
	}
	return &launcher{pid: pid, conn: os.NewFile(uintptr(fds[0]), launcherName)}, nil
}

// launch lets the command start. It is idempotent. It does not wait, because job control may have stopped the launcher.
func (l *launcher) launch() {
	if !l.launched {
		l.launched = true
		_, _ = l.conn.Write([]byte{0}) // fails only if the launcher has been killed
	}
}

// outcome reports whether the process ended before its attempt to execute the command, and otherwise the reason why
// that attempt failed, or 0. The process must have exited.
func (l *launcher) outcome() (notStarted bool, _ syscall.Errno) {
	var reply [2]byte
	n, _ := l.conn.Read(reply[:]) // a successful exec has closed the socket
	return n == 0, syscall.Errno(reply[1])
}

// runLauncher waits for a byte on conn, and replaces this process with the command. Like execvp(3), it passes a script
// without a #! line to the shell. It responds with a byte before the attempt,
// and with the error number if that fails.
func runLauncher(conn *os.File, path string, argv []string) {
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		return
	}
	_, _ = conn.Write([]byte{0})
	err := syscall.Exec(path, argv, os.Environ())
	if errors.Is(err, syscall.ENOEXEC) {
		err = syscall.Exec("/bin/sh", append([]string{"/bin/sh", path}, argv[1:]...), os.Environ())
	}
	errno, _ := errors.AsType[syscall.Errno](err)
	_, _ = conn.Write([]byte{byte(errno)})
}
