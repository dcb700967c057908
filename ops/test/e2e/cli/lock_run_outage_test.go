//go:build system

package cli

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestLockRunPausesInAnOutage kills two of three nodes for twice the TTL. The job must do no work after its deadline,
// and then finish before a waiter gets the lock. The waiter must warn of the outage.
func TestLockRunPausesInAnOutage(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	const ttl = 10 * time.Second
	c, dir := cluster.Start(t, 3), t.TempDir()
	run := func(name, script string, flags ...string) *cluster.Process {
		args := append([]string{"lock", "run", "--ttl", ttl.String(), "--verbose"}, flags...)
		cmd := exec.Command(cluster.Binary, append(args, "outage/job", "--", "sh", "-c", script)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "MORTISE_ENDPOINTS="+strings.Join(c.Endpoints(), ","))
		return cluster.StartProcess(t, name, cmd)
	}
	// The work runs in another session, and records the time of each step.
	job := run("job", `echo $MORTISE_DEADLINE_FILE >deadline
		setsid -w sh -c 'until [ -e finish ]; do date +%s%N >>steps; sleep 0.05; done'; : >finished`,
		"--max-suspend", "5m")
	lastStep := func() time.Time {
		steps := strings.Fields("0 " + cluster.Tail(filepath.Join(dir, "steps"), 64))
		ns, _ := strconv.ParseInt(steps[len(steps)-1], 10, 64)
		return time.Unix(0, ns)
	}
	awaitStep := func() {
		t.Helper()
		start := time.Now()
		cluster.Eventually(t, time.Minute, "a step of the job", func() error {
			if lastStep().Before(start) {
				return errors.New("none yet")
			}
			return nil
		})
	}
	awaitStep()
	waiter := run("waiter", "test -e finished")
	waiter.WaitLog(t, "waiting for", time.Minute)
	time.Sleep(3 * time.Second) // its first check of the gateways precedes the outage

	c.Kill(c.Servers[1:]...)
	time.Sleep(2 * ttl)
	deadline, err := os.Stat(strings.TrimSpace(cluster.Tail(filepath.Join(dir, "deadline"), 4096)))
	if err != nil {
		t.Fatalf("%v; output: %s", err, cluster.Tail(job.Log, 2000))
	}
	if late := lastStep().Sub(deadline.ModTime()); late >= 0 {
		t.Errorf("the job took a step %v after its deadline", late)
	}

	waiter.WaitLog(t, "no gateway at .* is ready", time.Minute)

	c.Restart(c.Servers[1:]...)
	awaitStep()
	if err := os.WriteFile(filepath.Join(dir, "finish"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, p := range []*cluster.Process{job, waiter} {
		if status := p.Wait(t, time.Minute); status != 0 {
			t.Errorf("exit status %d; output: %s", status, cluster.Tail(p.Log, 2000))
		}
	}
}
