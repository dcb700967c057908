//go:build system

package conformance

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// These programs stand for a test runner that hangs during an outage. In Python, a forked child keeps the pipes to the
// server open until the end of its own input.
const (
	pythonRunner = `
import os, sys
from mortise.testing import DevServer
server = DevServer()
if os.fork() == 0:
    os.setsid()
    with server.outage():
        print("paused", server.endpoint, flush=True)
        sys.stdin.read()
        os._exit(0)
sys.stdin.read()
`
	nodeRunner = `
require("mortise-lock/testing").DevServer.start().then((server) => server.outage(() => {
  console.log("paused", server.endpoint);
  return new Promise(() => process.stdin.resume());
}));
`
	javaRunner = `
class Runner {
    public static void main(String[] args) throws Exception {
        var cluster = io.github.mortiselock.testing.DevCluster.start();
        cluster.pause();
        System.out.println("paused " + cluster.endpoint());
        System.in.read();
    }
}
`
)

// TestKilledRunner requires that the SDKs' test helpers leave neither a server nor a file behind.
func TestKilledRunner(t *testing.T) {
	install(t, python, typescript, java)
	source := filepath.Join(t.TempDir(), "Runner.java")
	os.WriteFile(source, []byte(javaRunner), 0o600)
	runners := map[string][]string{
		python.name:     {python.driver[0], "-c", pythonRunner},
		typescript.name: {"node", "-e", nodeRunner},
		java.name:       slices.Concat(java.driver[:len(java.driver)-1], []string{source}),
	}
	runEach(t, []language{python, typescript, java}, func(t *testing.T, l language) {
		t.Run("process", func(t *testing.T) { killRunner(t, l, runners[l.name], (*cluster.Process).Kill) })
		t.Run("group", func(t *testing.T) {
			killRunner(t, l, runners[l.name], func(p *cluster.Process) { syscall.Kill(-p.PID, syscall.SIGKILL) })
		})
	})
}

func killRunner(t *testing.T, l language, args []string, kill func(*cluster.Process)) {
	files := t.TempDir()
	cmd := exec.Command("setsid", args...)
	cmd.Dir = filepath.Join(stage, l.dir)
	cmd.Env = append(os.Environ(), "MORTISE_BIN="+cluster.Binary, "TMPDIR="+files, "XDG_STATE_HOME="+files,
		"JAVA_TOOL_OPTIONS=-Djava.io.tmpdir="+files)
	in, keepOpen, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer keepOpen.Close()
	cmd.Stdin = in
	runner := cluster.StartProcess(t, "runner", cmd)
	defer syscall.Kill(-runner.PID, syscall.SIGKILL)
	paused := regexp.MustCompile(`paused http://(\S+)\n`)
	address := paused.FindStringSubmatch(runner.WaitLog(t, paused.String(), 3*time.Minute))[1]

	kill(runner)
	cluster.Eventually(t, stepTimeout, "the end of the server", func() error {
		conn, err := net.DialTimeout("tcp", address, time.Second)
		if err == nil {
			conn.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return errors.New("its port is open")
		}
		if left, _ := os.ReadDir(files); len(left) > 0 {
			return fmt.Errorf("it has left the files %v", left)
		}
		return nil
	})
}
