package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/sample"
)

// Binary is the path of the mortise binary under test. Main sets it.
var Binary string

// Main runs the tests against the binary that $MORTISE_BIN names. If the variable is empty, it builds one first.
func Main(m *testing.M) {
	sample.Select()
	if Binary = os.Getenv("MORTISE_BIN"); Binary == "" {
		dir, err := os.MkdirTemp("", "mortise-bin-")
		if err != nil {
			panic(err)
		}
		defer os.RemoveAll(dir)
		Binary = filepath.Join(dir, "mortise")
		build := exec.Command("go", "build", "-buildvcs=false", "-o", Binary,
			"github.com/mortise-lock/mortise/ops/mortise")
		build.Env = append(os.Environ(), "CGO_ENABLED=0") // as in a release
		if out, err := build.CombinedOutput(); err != nil {
			panic(fmt.Sprintf("building ops/mortise: %v\n%s", err, out))
		}
	}
	// Keep the lease files of `mortise dev` and of other servers without a Cluster out of the home directory.
	state, err := os.MkdirTemp("", "mortise-state-")
	if err := errors.Join(err, os.Setenv("XDG_STATE_HOME", state)); err != nil {
		panic(err)
	}
	defer os.RemoveAll(state)
	m.Run()
}

// Process is a child process of the test binary.
type Process struct {
	Name string
	PID  int
	// Log is the path of the file that receives its stdout and stderr.
	Log  string
	Done chan struct{} // closed when the process has exited
	Err  error         // result of exec.Cmd.Wait; valid once Done is closed
}

// spawnQueue passes functions to an OS thread that never exits. Pdeathsig fires when the parent thread exits,
// so children started on that thread are killed exactly when the test binary dies.
var spawnQueue = make(chan func())

func init() {
	go func() {
		runtime.LockOSThread()
		for f := range spawnQueue {
			f()
		}
	}()
}

// StartProcess starts cmd and kills it at the end of the test. A failed test prints the tail of its log.
func StartProcess(t *testing.T, name string, cmd *exec.Cmd) *Process {
	t.Helper()
	p, err := Spawn(name, filepath.Join(t.TempDir(), "log"), cmd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Kill()
		if log := Tail(p.Log, 6000); t.Failed() && log != "" {
			t.Logf("log tail of %s (pid %d):\n%s", p.Name, p.PID, log)
		}
	})
	return p
}

// Spawn starts cmd for a caller that manages the process's lifetime itself. It appends stderr to the given
// log file, and stdout too unless cmd.Stdout is set.
func Spawn(name, log string, cmd *exec.Cmd) (*Process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	if cmd.Stdout == nil {
		cmd.Stdout = out
	}
	cmd.Stderr = out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	spawnQueue <- func() { started <- cmd.Start() }
	if err := <-started; err != nil {
		return nil, fmt.Errorf("starting %s: %w", name, err)
	}
	p := &Process{Name: name, PID: cmd.Process.Pid, Log: log, Done: make(chan struct{})}
	go func() {
		p.Err = cmd.Wait()
		close(p.Done)
	}()
	return p, nil
}

// Running reports whether the process has not exited. A stopped process counts as running.
func (p *Process) Running() bool {
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// Signal sends sig to the process unless it has exited.
func (p *Process) Signal(sig syscall.Signal) {
	if p.Running() {
		_ = syscall.Kill(p.PID, sig) // fails only if the process has just exited
	}
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)
	<-p.Done
}

// Wait returns the exit status of the process. It fails the test if the process does not exit in time.
func (p *Process) Wait(t *testing.T, timeout time.Duration) int {
	t.Helper()
	select {
	case <-p.Done:
	case <-time.After(timeout):
		t.Fatalf("%s (pid %d) did not exit within %v; log tail:\n%s", p.Name, p.PID, timeout, Tail(p.Log, 4000))
	}
	var exit *exec.ExitError
	switch {
	case p.Err == nil:
		return 0
	case errors.As(p.Err, &exit):
		if s, ok := exit.Sys().(syscall.WaitStatus); ok && s.Signal() == syscall.SIGINT {
			return 130 // as a shell reports it
		}
		return exit.ExitCode()
	}
	t.Fatalf("%s: %v", p.Name, p.Err)
	return -1
}

// WaitLog waits until the log matches the regular expression pattern, and returns the log.
func (p *Process) WaitLog(t *testing.T, pattern string, timeout time.Duration) string {
	t.Helper()
	var log []byte
	re := regexp.MustCompile(pattern)
	Eventually(t, timeout, fmt.Sprintf("%q in the log of %s", pattern, p.Name), func() error {
		running := p.Running() // before the read, because the line may be its last
		log, _ = os.ReadFile(p.Log)
		if re.Match(log) {
			return nil
		}
		if !running {
			t.Fatalf("%s exited (%v) without logging %q:\n%s", p.Name, p.Err, pattern, Tail(p.Log, 6000))
		}
		return errors.New("no match")
	})
	return string(log)
}

// Alive reports whether a process exists and is not a zombie.
func Alive(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return false
	}
	// The state follows the parenthesized command name, which may itself contain parentheses.
	after := stat[bytes.LastIndexByte(stat, ')')+1:]
	return len(after) > 1 && after[1] != 'Z' && after[1] != 'X'
}

// SignalPID sends sig to a process, provided that its command line contains the given word. The check guards
// against PID reuse.
func SignalPID(pid int, word string, sig syscall.Signal) error {
	cmdline, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return err
	}
	if !bytes.Contains(cmdline, []byte(word)) {
		return fmt.Errorf("pid %d: want %q in the command line, got %q", pid, word, cmdline)
	}
	return syscall.Kill(pid, sig)
}

// ReadPID reads a pid file.
func ReadPID(path string) (int, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(b)))
}

// Tail returns the last n bytes of a file, or the text of the read error.
func Tail(path string, n int) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	if len(b) > n {
		return "…" + string(b[len(b)-n:])
	}
	return string(b)
}

// Eventually polls f until it returns nil, and fails the test with f's last error after the timeout.
func Eventually(t *testing.T, timeout time.Duration, desc string, f func() error) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("waited %v for %s: %v", timeout, desc, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// CLI runs the mortise binary to completion, with env added to its environment.
func CLI(t *testing.T, env []string, args ...string) (stdout, stderr string, status int) {
	t.Helper()
	return CLIOf(t, Binary, env, args...)
}

// CLIOf is like CLI, but runs the given binary.
func CLIOf(t *testing.T, binary string, env []string, args ...string) (stdout, stderr string, status int) {
	t.Helper()
	cmd := exec.Command(binary, args...)
	cmd.Env = append(os.Environ(), env...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	var exit *exec.ExitError
	if err := cmd.Run(); err != nil && !errors.As(err, &exit) {
		t.Fatalf("mortise %s: %v", strings.Join(args, " "), err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// LimitCPU limits the process to a fraction of one core. The period is short, so that throttling slows the process
// without pausing it.
func (p *Process) LimitCPU(t *testing.T, share float64) {
	t.Helper()
	p.LimitCPUPerPeriod(t, share, 20*time.Millisecond)
}

// LimitCPUPerPeriod limits the process to a fraction of one core in each period, with cgroup v1 or v2, until lift is
// called.
func (p *Process) LimitCPUPerPeriod(t *testing.T, share float64, length time.Duration) (lift func()) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("run as root to enable: the test creates a cgroup")
	}
	period := int(length.Microseconds())
	quota := int(share * float64(period))
	quotaFile, unlimited := "cpu.max", "max"
	dir, limits := "/sys/fs/cgroup", map[string]string{"cpu.max": fmt.Sprint(quota, " ", period)}
	if _, err := os.Stat(filepath.Join(dir, "cpu", "cpu.cfs_quota_us")); err == nil { // version 1
		quotaFile, unlimited = "cpu.cfs_quota_us", "-1"
		dir, limits = filepath.Join(dir, "cpu"), map[string]string{
			"cpu.cfs_period_us": strconv.Itoa(period), "cpu.cfs_quota_us": strconv.Itoa(quota),
		}
	}
	dir = filepath.Join(dir, fmt.Sprintf("mortise-test-%d", p.PID))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Skip("needs a writable /sys/fs/cgroup:", err)
	}
	t.Cleanup(func() {
		p.Kill() // only an empty cgroup can be removed
		if err := os.Remove(dir); err != nil {
			t.Error(err)
		}
	})
	limits["cgroup.procs"] = strconv.Itoa(p.PID)
	for file, value := range limits {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(value), 0); err != nil {
			t.Skip("needs the cgroup cpu controller:", err)
		}
	}
	return func() {
		if err := os.WriteFile(filepath.Join(dir, quotaFile), []byte(unlimited), 0); err != nil {
			t.Fatal(err)
		}
	}
}
