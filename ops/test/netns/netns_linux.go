package netns

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// dir is where iproute2 keeps named namespaces.
const dir = "/run/netns"

// Namespace is the iproute2 name of a network namespace. The zero value is the namespace of this process.
type Namespace string

// SkipUnlessRoot skips a test that is not permitted to create namespaces.
func SkipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("run as root to enable: the test creates network namespaces")
	}
}

// New creates a namespace with its loopback device up. The label must be unique within this process.
func New(label string) (Namespace, error) {
	ns := Namespace(fmt.Sprintf("mortise-%d-%s", os.Getpid(), label))
	if err := Namespace("").IP("netns add " + string(ns)); err != nil {
		return "", err
	}
	return ns, ns.IP("link set lo up")
}

// Connect creates a veth pair and brings it up. Its end in ns is named eth0, and its end in the peer
// namespace has the given port name.
func (ns Namespace) Connect(peer Namespace, port string) error {
	return errors.Join(
		peer.IP(fmt.Sprintf("link add %s type veth peer name eth0 netns %s", port, ns), "link set "+port+" up"),
		ns.IP("link set eth0 up"))
}

// Delete removes the namespace and its veth pair. It does nothing for the zero value.
func (ns Namespace) Delete() error {
	if ns == "" {
		return nil
	}
	// The kernel destroys namespaces asynchronously. Delete the veth pair first, if there is one, so that the
	// name of its other end can be reused at once.
	_ = ns.IP("link del eth0")
	err := Namespace("").IP("netns del " + string(ns))
	if _, statErr := os.Stat(filepath.Join(dir, string(ns))); statErr != nil {
		return nil // possibly deleted by a concurrent Sweep
	}
	return err
}

// Sweep deletes the namespaces of processes that no longer exist.
func Sweep() error {
	paths, err := filepath.Glob(filepath.Join(dir, "mortise-*"))
	for _, path := range paths {
		name, pid := filepath.Base(path), 0
		if n, _ := fmt.Sscanf(name, "mortise-%d-", &pid); n == 1 && unix.Kill(pid, 0) == unix.ESRCH {
			err = errors.Join(err, Namespace(name).Delete())
		}
	}
	return err
}

// Command is exec.Command for a program that runs in the namespace.
func (ns Namespace) Command(name string, args ...string) *exec.Cmd {
	if ns == "" {
		return exec.Command(name, args...)
	}
	return exec.Command("ip", append([]string{"netns", "exec", string(ns), name}, args...)...)
}

// IP runs ip(8) commands in the namespace, stopping at the first error.
func (ns Namespace) IP(commands ...string) error {
	cmd := ns.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %q (needs root and iproute2): %w: %s", commands, err, out)
	}
	return nil
}

// Do calls f on a thread in a namespace that New created. Sockets and devices that f opens stay in the namespace.
func (ns Namespace) Do(f func() error) error {
	done := make(chan error)
	go func() {
		// Never unlock the thread: it then exits with this goroutine, and no other goroutine runs in the
		// namespace.
		runtime.LockOSThread()
		file, err := os.Open(filepath.Join(dir, string(ns)))
		if err == nil {
			err = unix.Setns(int(file.Fd()), unix.CLONE_NEWNET)
			file.Close()
		}
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}
