//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"
)

// keepBusy acquires a new name every 50 ms until stop is called, and releases the earlier ones. stop returns the time
// that the slowest acquire has taken.
func (w *World) keepBusy() (stop func() (slowest Time)) {
	type call struct {
		*Grant
		start Time
	}
	var (
		s       = w.AddClient().Open(60 * second)
		pending []call
		slowest Time
		stopped bool
		cycle   func()
	)
	cycle = func() {
		if stopped {
			return
		}
		for len(pending) > 0 && pending[0].State != Pending {
			pending[0].Release()
			pending = pending[1:]
		}
		if len(pending) > 0 {
			slowest = max(slowest, w.Now()-pending[0].start)
		}
		pending = append(pending, call{s.Acquire(exclusive(fmt.Sprint("busy/", int64(w.Now()/ms)), 0)), w.Now()})
		w.after(50*ms, cycle)
	}
	cycle()
	return func() Time { stopped = true; return slowest }
}

// holdAcrossCheckpoints acquires locks whose renewals are spread over time. It also leaves the hold of a dead client,
// for which each planned transfer logs a lease checkpoint. check fails the test if a lock is lost.
func holdAcrossCheckpoints(t *testing.T, w *World, ttl Time) (check func()) {
	dead := w.AddClient()
	w.Lock(dead.Open(30*second), exclusive("dead", 0), 5*second)
	dead.Kill(true)
	var held []*Grant
	for i := range 10 {
		held = append(held, w.Lock(w.AddClient().Open(ttl), exclusive(fmt.Sprint("held/", i), 0), 5*second))
		w.Run(1100 * ms)
	}
	return func() {
		t.Helper()
		for _, g := range held {
			if !g.Protected() {
				t.Errorf("%s was lost", g.Req.Name)
			}
		}
	}
}

// TestSlowDiskOfBusyLeader slows the disk of a leader that always has entries in flight. The latencies range from one
// that causes no handover to a stall. The other two voters are a quorum, so no call may wait for that disk.
func TestSlowDiskOfBusyLeader(t *testing.T) {
	for seed, latency := range []Time{
		10 * ms, 450 * ms, 750 * ms, 900 * ms, 1400 * ms, 1900 * ms, 5 * second, 180 * ms,
	} {
		t.Run(fmt.Sprint(latency), func(t *testing.T) {
			w := scenario(t, Config{Seed: uint64(seed), Nodes: 3, Shards: 1})
			checkHolds := holdAcrossCheckpoints(t, w, 6*second)
			leader, stop := w.Leader(1), w.keepBusy()
			w.nodes[leader-1].disk.extra = latency
			w.Run(15 * second)
			if slowest := stop(); slowest >= 300*ms {
				t.Errorf("an acquire took %v", slowest)
			}
			if moved := w.Leader(1) != leader; moved != (latency > 20*ms) {
				t.Errorf("handed over: %v", moved)
			}
			checkHolds()
			w.nodes[leader-1].disk.extra = 0
			end(t, w)
		})
	}
}

// TestSlowDiskOfIndispensableLeader slows a leader's disk while a follower can store nothing. Every entry then waits
// for that disk under any leader, but renewals need no entry.
func TestSlowDiskOfIndispensableLeader(t *testing.T) {
	for name, follower := range map[string]struct{ fail, repair func(w *World, node int) }{
		"down":    {(*World).Crash, (*World).Restart},
		"stalled": {(*World).StallDisk, (*World).UnstallDisk},
	} {
		for seed, latency := range []Time{450 * ms, 900 * ms, 1900 * ms} {
			t.Run(fmt.Sprint(name, "/", latency), func(t *testing.T) {
				w := scenario(t, Config{Seed: uint64(seed), Nodes: 3, Shards: 1})
				checkHolds := holdAcrossCheckpoints(t, w, 10*second)
				leader, stop := w.Leader(1), w.keepBusy()
				follower.fail(w, leader%3+1)
				w.nodes[leader-1].disk.extra = latency
				w.Run(30 * second)
				checkHolds()
				follower.repair(w, leader%3+1)
				if !w.Until(15*second, func() bool { return w.Leader(1) != 0 && w.Leader(1) != leader }) {
					t.Error("no handover after the follower's return")
				}
				stop()
				w.nodes[leader-1].disk.extra = 0
				end(t, w)
			})
		}
	}
}

// TestElectionWithStalledVoter stops a leader whose last entries have reached only one of the three voters that still
// work. A PreVote from the fifth, whose vote cannot follow, lets the other two start an election that they cannot win.
// That restarts the timeout of the one that can, so it must not recur.
func TestElectionWithStalledVoter(t *testing.T) {
	for seed := range uint64(50) {
		w := scenario(t, Config{Seed: seed, Nodes: 5, Replicas: 5, Shards: 1})
		w.keepBusy()
		w.Run(second)
		leader := w.Leader(1)
		follower := func(i int) int { return (leader+i)%5 + 1 }
		w.StallDisk(follower(0))
		w.Run(3 * second)
		for i := range 3 {
			w.CutLink(w.Node(leader), w.Node(follower(i)))
		}
		w.Run(100 * ms)
		w.Pause(leader)
		winner := w.nodes[follower(3)-1]
		term := winner.leaders[1].Term
		elected := w.Until(4*second, func() bool { return w.leader(1) == winner })
		if elections := winner.leaders[1].Term - term; !elected || elections > 2 {
			t.Errorf("seed %d: elected: %v, after %d elections; %v", seed, elected, elections, w.problems)
		}
	}
}

// TestElectionWithSlowDisks stops a leader while all disks are slow and busy. A vote needs the candidate's sync and
// then the voter's, which together can exceed the election timeout.
func TestElectionWithSlowDisks(t *testing.T) {
	var took []Time
	for seed := range uint64(9) {
		w := scenario(t, Config{Seed: seed, Nodes: 3, Shards: 6})
		w.keepBusy()
		w.Run(second)
		for _, n := range w.nodes {
			n.disk.extra = 700 * ms
		}
		w.Run(5 * second)
		start, leader := w.Now(), w.Leader(1)
		w.Pause(leader)
		if !w.Until(30*second, func() bool { return w.Leader(1) != 0 && w.Leader(1) != leader }) {
			t.Fatalf("seed %d: no leader was elected; %v", seed, w.problems)
		}
		took = append(took, w.Now()-start)
	}
	slices.Sort(took)
	if took[len(took)/2] > 7*second {
		t.Errorf("the elections took %v", took)
	}
}

// TestFailedCandidate fails the target of a transfer as it begins its campaign. It alone knows the new term, so the old
// leader continues, and gateways must keep sending it the renewals.
func TestFailedCandidate(t *testing.T) {
	for name, fail := range map[string]func(w *World, node int){
		"stall": (*World).StallDisk,
		"restart": func(w *World, node int) {
			w.StallDisk(node)
			w.Run(300 * ms)
			w.nodes[node-1].crash(true)
			w.UnstallDisk(node)
			w.Restart(node)
		},
		"partition": func(w *World, node int) {
			w.CutLink(w.Node(node), w.Node(node%3+1))
			w.CutLink(w.Node(node), w.Node((node+1)%3+1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(3) {
				w := scenario(t, Config{Seed: seed, Nodes: 3, Shards: 1})
				var held []*Grant
				for i := range 20 {
					held = append(held, w.Lock(w.AddClient().Open(10*second), exclusive(w.NameIn(1, i), 0), 5*second))
					w.Run(170 * ms)
				}
				leader := w.leader(1)
				target := w.nodes[(leader.idx+1)%3]
				w.transfer(leader, 1, target.id)
				term := target.leaders[1].Term
				if !w.Until(second, func() bool { return target.leaders[1].Term > term }) {
					t.Fatal("the target did not campaign")
				}
				fail(w, target.idx+1)
				w.Run(45 * second)
				if len(w.problems) > 0 || slices.ContainsFunc(held, func(g *Grant) bool { return !g.Protected() }) {
					t.Fatalf("seed %d: a hold was lost, or a check failed: %v", seed, w.problems)
				}
				if n := w.stats.NamedHolds; n > 0 {
					t.Fatalf("seed %d: clients had to name %d holds, because their tags got no result", seed, n)
				}
			}
		})
	}
}
