//go:build system

package fleet

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// resumeTimeout bounds the time from the end of a fault until no lock is suspended.
const resumeTimeout = 3 * time.Minute

// TestFleetOutage requires all locks of the fleet to resume after outages of 40 s, without a log entry for each lock.
// They are acquired once for all subtests.
func TestFleetOutage(t *testing.T) {
	f := startFleetCluster(t, 3)
	cfg := loadgen.FleetConfig()
	cfg.MaxSuspend = mortise.MaxSuspension
	f.fill(t, cfg)
	for _, outage := range []struct {
		name        string
		nodes       []*cluster.Server
		stop, start func(...*cluster.Server)
	}{
		{"AllKilled", f.nodes, f.Kill, f.Launch},
		{"QuorumLost", f.nodes[:2], f.Kill, f.Launch},
		{
			"AllPaused", f.nodes, func(nodes ...*cluster.Server) { f.Signal(syscall.SIGSTOP, nodes...) },
			func(nodes ...*cluster.Server) { f.Signal(syscall.SIGCONT, nodes...) },
		},
	} {
		t.Run(outage.name, func(t *testing.T) {
			before := f.committedEntries()
			outage.stop(outage.nodes...)
			if r := f.offer(t, "outage", 0, 40*time.Second); r.Held > 0 {
				t.Errorf("all locks must be suspended: %v", r)
			} else if r.Lost > 0 {
				f.lostLeasef(t, "locks were lost during the outage: %v", r)
			}
			outage.start(outage.nodes...)
			if lost := f.awaitResumption(t); lost > 0 {
				f.lostLeasef(t, "%d locks were lost", lost)
			}
			f.WaitReady(f.nodes...)
			f.checkNoLoss(t, f.offer(t, "resumed", 0, 2*f.cfg.TTL))
			// An entry can carry many commands, so the leaders' count of those is checked too.
			entries, commands := f.committedEntries()-before, f.sum(t, "mortise_node_commands_total")
			e2e.Figure(t, "%d log entries since the outage began", entries)
			if limit := f.cfg.Locks / 100; entries > limit || outage.name == "AllKilled" && commands > limit {
				t.Errorf("%d entries and %d commands for %d locks", entries, commands, f.cfg.Locks)
			}
		})
	}
}

// TestFleetStarved requires 10,000 clients with suspension to recover from a minute in which other processes take
// most of the CPU. It reports their losses, and the elections.
func TestFleetStarved(t *testing.T) {
	f := startFleetCluster(t, 3)
	cfg := arrivals(10_000)
	cfg.MaxSuspend = mortise.MaxSuspension
	f.fill(t, cfg)
	var hogs []*cluster.Process
	for i := range 16 * runtime.NumCPU() {
		spin := exec.Command("sh", "-c", "while :; do :; done")
		hogs = append(hogs, cluster.StartProcess(t, fmt.Sprint("hog", i), spin))
	}
	lost := f.offer(t, "starved", 0, time.Minute).Lost
	for _, p := range hogs {
		p.Kill()
	}
	start := time.Now()
	cluster.Eventually(t, resumeTimeout, "the clients to recover", func() error {
		r := f.offer(t, "recovering", 100, 5*time.Second)
		lost += r.Lost
		if r.Completed < r.Offered || r.Held+lost < f.cfg.Locks {
			return errors.New(r.String())
		}
		return nil
	})
	e2e.Figure(t, "%d of %d locks were lost; the clients had recovered after %v", lost, f.cfg.Locks,
		time.Since(start).Round(time.Second))
	e2e.Figure(t, "%d unplanned elections", f.unplannedLeaderChanges(t))
	f.intactAt = time.Now() // the earlier losses are allowed
	r := f.offer(t, "recovered", 0, 2*f.cfg.TTL)
	if r.Lost > 0 {
		f.lostLeasef(t, "locks were lost after the recovery: %v", r)
	}
	f.waitHolds(t, r.Held)
}

// awaitResumption waits until no long-lived lock is suspended, and returns the number that were lost meanwhile.
func (f *fleetCluster) awaitResumption(t *testing.T) (lost int) {
	t.Helper()
	start := time.Now()
	cluster.Eventually(t, resumeTimeout, "the suspensions to end", func() error {
		r := f.offer(t, "resuming", 0, 2*time.Second)
		lost += r.Lost
		// The locks of an earlier loss never resume.
		if r.Held+f.lostInAllPhases < f.cfg.Locks {
			return errors.New(r.String())
		}
		return nil
	})
	e2e.Figure(t, "no lock was suspended %v after the outage", time.Since(start).Round(time.Second))
	return lost
}

// committedEntries returns the sum of the lock shards' commit indexes.
func (f *fleetCluster) committedEntries() (sum int) {
	byShard := map[uint32]uint64{}
	for _, n := range f.Status().Nodes {
		for _, r := range n.Replicas {
			byShard[r.Shard] = max(byShard[r.Shard], r.CommitIndex)
		}
	}
	delete(byShard, 0)
	for _, index := range byShard {
		sum += int(index)
	}
	return sum
}
