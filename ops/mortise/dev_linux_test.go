package main

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

// devProcess is a running mortise dev --processes.
type devProcess struct {
	cmd   *exec.Cmd
	data  string
	grpc  string
	lines map[string]string // the command lines that it printed, by node
	pprof []string          // printed URLs
}

func startDev(t *testing.T, flags ...string) *devProcess {
	t.Helper()
	at, err := loopback.Addrs(2)
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	d := &devProcess{data: t.TempDir(), grpc: at[0], lines: map[string]string{}}
	d.cmd = exec.Command(self, "dev", "--processes", "--shards", "1", "--data", d.data, "--grpc", at[0],
		"--http", at[1])
	d.cmd.Args = append(d.cmd.Args, flags...)
	d.cmd.Env = append(os.Environ(), asProgram+"=1")
	d.cmd.Stderr = os.Stderr
	out, err := d.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := d.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		d.cmd.Process.Kill()
		d.cmd.Wait()
		for _, n := range []string{"n1", "n2", "n3"} {
			if pid := d.pid(n); pid > 0 && runsWithConfig(pid, d.file(n)) {
				syscall.Kill(pid, syscall.SIGKILL)
			}
		}
	})
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if node, line, ok := strings.Cut(strings.TrimPrefix(lines.Text(), "node "), ": "); ok &&
			strings.HasPrefix(lines.Text(), "node ") {
			d.lines[node] = line
		}
		if strings.HasPrefix(lines.Text(), "pprof ") {
			d.pprof = append(d.pprof, strings.Fields(lines.Text())[2])
		}
		if strings.Contains(lines.Text(), "ready") {
			return d
		}
	}
	t.Fatal("dev did not become ready")
	return nil
}

func (d *devProcess) file(node string) string { return filepath.Join(d.data, node, "config.yaml") }

// pid returns a node's PID, or 0 if it is unknown.
func (d *devProcess) pid(node string) (pid int) {
	b, _ := os.ReadFile(filepath.Join(d.data, node, "pid"))
	fmt.Sscan(string(b), &pid)
	return pid
}

func runsWithConfig(pid int, file string) bool {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.Contains(string(b), file)
}

// await polls ok for up to 20 seconds.
func await(t *testing.T, description string, ok func() bool) {
	t.Helper()
	awaitFor(t, 20*time.Second, description, ok)
}

func awaitFor(t *testing.T, limit time.Duration, description string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(limit); !ok(); <-tick.C {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", description)
		}
	}
}

// Killing dev stops the nodes that it started, but not a manually restarted node.
func TestKilledDevLeavesNoNodes(t *testing.T) {
	d := startDev(t)
	first := d.pid("n2")
	if err := syscall.Kill(first, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	await(t, "the killed node is gone", func() bool { return !runsWithConfig(first, d.file("n2")) })
	if !runsWithConfig(d.pid("n1"), d.file("n1")) || !runsWithConfig(d.pid("n3"), d.file("n3")) {
		t.Error("killing n2 also stopped another node")
	}
	words := strings.Fields(d.lines["n2"])
	if len(words) < 3 {
		t.Fatalf("the command line of n2 is %q", d.lines["n2"])
	}
	again := exec.Command(words[0], words[1:]...)
	again.Env = append(os.Environ(), asProgram+"=1")
	if err := again.Start(); err != nil {
		t.Fatal(err)
	}
	defer again.Wait()
	defer again.Process.Kill()
	await(t, "the node runs again", func() bool { return d.pid("n2") == again.Process.Pid })

	n1, n3 := d.pid("n1"), d.pid("n3")
	if err := d.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	d.cmd.Wait()
	await(t, "both nodes are gone", func() bool {
		return !runsWithConfig(n1, d.file("n1")) && !runsWithConfig(n3, d.file("n3"))
	})
	if !runsWithConfig(again.Process.Pid, d.file("n2")) {
		t.Error("the manually restarted node exited with dev")
	}
	for _, n := range []string{"n1", "n3"} {
		if b, _ := os.ReadFile(filepath.Join(d.data, n, "server.log")); strings.Contains(string(b), "panic") {
			t.Errorf("log of %s:\n%s", n, b)
		}
	}
}

// SIGHUP reloads the configuration and logs the result.
func TestServerSurvivesHUP(t *testing.T) {
	d := startDev(t)
	log := func() string { b, _ := os.ReadFile(filepath.Join(d.data, "n1", "server.log")); return string(b) }
	b, err := os.ReadFile(d.file("n1"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(d.file("n1"), append(b, "log: {level: debug}\nlimits: {calls: 9}\n"...), 0o600); err != nil {
		t.Fatal(err)
	}
	pid := d.pid("n1")
	if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	await(t, "the reload is logged", func() bool {
		return strings.Contains(log(), "log.level: info -> debug") &&
			strings.Contains(log(), "limits.calls: 262144 -> 9")
	})
	if err := os.WriteFile(d.file("n1"), append(b, "regoin: eu\n"...), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	await(t, "the problem is logged", func() bool { return strings.Contains(log(), "unknown setting regoin") })
	if !runsWithConfig(pid, d.file("n1")) {
		t.Error("the node exited on SIGHUP")
	}
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	// After TERM, a node waits for steady links, which take up to 30 s if a busy machine has delayed some probes.
	awaitFor(t, 2*time.Minute, "the node ended with TERM", func() bool { return !runsWithConfig(pid, d.file("n1")) })
}

func TestDevServesProfilesPerProcess(t *testing.T) {
	d := startDev(t, "--pprof")
	if len(d.pprof) != 4 {
		t.Fatalf("got URLs %v, want one for dev and one per node", d.pprof)
	}
	for _, url := range d.pprof {
		for path, want := range map[string]int{"heap": http.StatusOK, "cmdline": http.StatusNotFound} {
			r, err := http.Get(url + path)
			if err != nil {
				t.Fatal(err)
			}
			r.Body.Close()
			if r.StatusCode != want {
				t.Errorf("GET %s%s: status %d, want %d", url, path, r.StatusCode, want)
			}
		}
	}
}

func TestReadyDevListsItsGatewayAsUp(t *testing.T) {
	s := run(t, nil, "cluster", "status", "--endpoints", startDev(t).grpc)
	if !regexp.MustCompile(`\ndev +up `).MatchString(s.out) {
		t.Errorf("got %v:\n%s", s.err, s.out)
	}
}
