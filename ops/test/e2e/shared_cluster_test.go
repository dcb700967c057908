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

// shared is a single-process `mortise dev` cluster for the tests that inject no server faults.
var shared sharedDev

type sharedDev struct {
	once       sync.Once
	proc       *cluster.Process
	dir        string
	grpc, http string
	startTime  time.Duration
	err        error
}

// use starts the cluster on first use.
func (s *sharedDev) use(t *testing.T) *sharedDev {
	t.Helper()
	s.once.Do(func() {
		s.dir, s.err = os.MkdirTemp("", "mortise-dev-")
		if s.err != nil {
			return
		}
		s.grpc, s.http = cluster.FreeAddr(t), cluster.FreeAddr(t)
		started := time.Now()
		s.proc, s.err = cluster.Spawn("mortise dev", filepath.Join(s.dir, "log"),
			exec.Command(cluster.Binary, "dev", "--data", filepath.Join(s.dir, "data"), "--grpc", s.grpc,
				"--http", s.http))
		if s.err == nil {
			s.proc.WaitLog(t, `\bready\b`, time.Minute)
			s.startTime = time.Since(started)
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

// env returns the environment that points the CLI at the cluster.
func (s *sharedDev) env() []string { return []string{"MORTISE_ENDPOINTS=" + s.grpc} }

func (s *sharedDev) stop() {
	if s.proc != nil {
		s.proc.Kill()
	}
	if s.dir != "" {
		os.RemoveAll(s.dir)
	}
}

// session opens a session over HTTP.
func (s *sharedDev) session(t *testing.T, client string) string {
	t.Helper()
	_, o := call(t, s.http, "OpenSession", object{"client": client, "ttl_ms": 60000})
	return o.text(t, "session_id")
}
