//go:build unix

package sqltest

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

// unprivileged is the user and group ID of the servers if the test runs as root, which they do not permit.
const unprivileged = 65534

// server is a database process in a temporary directory.
type server struct {
	once      sync.Once
	dir, port string
	err       error
	stop      func()
}

// start runs the command that prepare returns, once, and waits until its log contains readyText.
func (s *server) start(t testing.TB, stopSignal os.Signal, readyText string, prepare func() (*exec.Cmd, error)) {
	t.Helper()
	s.once.Do(func() {
		var cmd *exec.Cmd
		s.err = s.allocate()
		if s.err == nil {
			cmd, s.err = prepare()
		}
		if s.err == nil {
			s.err = s.run(cmd, stopSignal, readyText)
		}
	})
	if s.err != nil {
		t.Fatal(s.err)
	}
}

// allocate chooses the directory and the port.
func (s *server) allocate() error {
	free, err := loopback.Addrs(1)
	if err != nil {
		return err
	}
	_, s.port, _ = net.SplitHostPort(free[0])
	s.dir, err = os.MkdirTemp("", "sqltest-")
	if err != nil || os.Getuid() != 0 {
		return err
	}
	return os.Chown(s.dir, unprivileged, unprivileged)
}

func (s *server) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Dir = s.dir
	if os.Getuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: unprivileged, Gid: unprivileged}}
	}
	return cmd
}

func (s *server) run(cmd *exec.Cmd, stopSignal os.Signal, readyText string) error {
	log, err := os.Create(filepath.Join(s.dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // the log explains an early exit
		close(exited)
	}()
	s.stop = func() {
		_ = cmd.Process.Signal(stopSignal) // the process may have exited
		<-exited
	}
	timeout := time.After(2 * time.Minute)
	for {
		text, err := os.ReadFile(log.Name())
		if err != nil || bytes.Contains(text, []byte(readyText)) {
			return err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-exited:
			return fmt.Errorf("%s exited:\n%s", cmd.Path, text)
		case <-timeout:
			return fmt.Errorf("%s did not become ready:\n%s", cmd.Path, text)
		}
	}
}

// Stop ends the server, if it was started, and removes its files.
func (s *server) Stop() {
	if s.stop != nil {
		s.stop()
	}
	if s.dir != "" {
		_ = os.RemoveAll(s.dir) // only temporary files remain after a failure
	}
}
