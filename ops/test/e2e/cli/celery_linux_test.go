//go:build system

package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// celeryTasks queues one task when its worker is ready. The task lasts three times the default --grace.
const celeryTasks = `
import time
from celery import Celery, signals

app = Celery("tasks")

@app.task
def export():
    print("the task has started")
    time.sleep(6)
    print("the task has finished")

@signals.worker_ready.connect
def queue_task(**_):
    export.delay()
`

// TestLockRunDrainsCelery sends one TERM during a task, as Kubernetes does. Celery then finishes the task, unless the
// signal also reaches the process of its pool.
func TestLockRunDrainsCelery(t *testing.T) {
	celery := e2e.Must(filepath.Abs(e2e.Repository + "/.cache/python/bin/celery"))(t)
	if _, err := os.Stat(celery); err != nil {
		t.Skipf("run `make tools` to enable: %v", err)
	}
	e2e.ParallelUnlessLong(t)
	cmd := exec.Command(cluster.Binary, "lock", "run", "--ttl", "2m", "cli/celery", "--",
		celery, "--app", "tasks", "--broker", "redis://"+cluster.StartRedis(t).Addr, "worker", "--concurrency", "1")
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), e2e.Shared.Use(t).Env()...)
	if err := os.WriteFile(filepath.Join(cmd.Dir, "tasks.py"), []byte(celeryTasks), 0o600); err != nil {
		t.Fatal(err)
	}
	worker := cluster.StartProcess(t, "worker", cmd)
	worker.WaitLog(t, "the task has started", time.Minute)
	worker.Signal(syscall.SIGTERM)
	if status := worker.Wait(t, time.Minute); status != 0 {
		t.Errorf("exit status %d, want 0", status)
	}
	if !strings.Contains(cluster.Tail(worker.Log, 1<<20), "the task has finished") {
		t.Error("the task did not finish")
	}
}
