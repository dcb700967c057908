package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// Shared is a single-process `mortise dev` cluster for the tests that inject no server faults.
var Shared SharedDev

// SharedDev is a `mortise dev` process that starts on first use, and that Main stops.
type SharedDev struct {
	once       sync.Once
	proc       *cluster.Process
	dir        string
	GRPC, HTTP string
	StartTime  time.Duration
	err        error
}

// Use starts the cluster on first use.
func (s *SharedDev) Use(t *testing.T) *SharedDev {
	t.Helper()
	s.once.Do(func() {
		s.dir, s.err = os.MkdirTemp("", "mortise-dev-")
		if s.err != nil {
			return
		}
		s.GRPC, s.HTTP = cluster.FreeAddr(t), cluster.FreeAddr(t)
		started := time.Now()
		s.proc, s.err = cluster.Spawn("mortise dev", filepath.Join(s.dir, "log"),
			exec.Command(cluster.Binary, "dev", "--data", filepath.Join(s.dir, "data"), "--grpc", s.GRPC,
				"--http", s.HTTP))
		if s.err == nil {
			s.proc.WaitLog(t, `\bready\b`, time.Minute)
			s.StartTime = time.Since(started)
		}
	})
	if s.err != nil || s.proc == nil {
		t.Fatalf("mortise dev did not start: %v", s.err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log tail of mortise dev:\n%s", cluster.Tail(s.proc.Log, 4000))
		}
	})
	return s
}

// Output returns what the process has printed so far.
func (s *SharedDev) Output(t *testing.T) string {
	t.Helper()
	output, err := os.ReadFile(s.proc.Log)
	if err != nil {
		t.Fatal(err)
	}
	return string(output)
}

// Env returns the environment that points the CLI at the cluster.
func (s *SharedDev) Env() []string { return []string{"MORTISE_ENDPOINTS=" + s.GRPC} }

func (s *SharedDev) stop() {
	if s.proc != nil {
		s.proc.Kill()
	}
	if s.dir != "" {
		os.RemoveAll(s.dir)
	}
}

// Session opens a session over HTTP.
func (s *SharedDev) Session(t *testing.T, client string) string {
	t.Helper()
	_, o := Call(t, s.HTTP, "OpenSession", Object{"client": client, "ttl_ms": 60000})
	return o.Text(t, "session_id")
}
