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

// execError returns the reason why the command could not be executed, or 0. The process must have exited.
func (l *launcher) execError() syscall.Errno {
	var errno [1]byte
	_, _ = l.conn.Read(errno[:]) // a successful exec has closed the socket
	return syscall.Errno(errno[0])
}

// runLauncher waits for a byte on conn, and replaces this process with the command. Like execvp(3), it passes a script
// without a #! line to the shell. If it fails, it responds with the error number.
func runLauncher(conn *os.File, path string, argv []string) {
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		return
	}
	err := syscall.Exec(path, argv, os.Environ())
	if errors.Is(err, syscall.ENOEXEC) {
		err = syscall.Exec("/bin/sh", append([]string{"/bin/sh", path}, argv[1:]...), os.Environ())
	}
	errno, _ := errors.AsType[syscall.Errno](err)
	_, _ = conn.Write([]byte{byte(errno)})
}
