//go:build system

package sim

import (
	"fmt"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// TestMapOutlivesItsLeader checks that acknowledged map changes reach all processes even if the meta shard's
// leader crashes right afterwards and a follower missed them.
func TestMapOutlivesItsLeader(t *testing.T) {
	for seed := range uint64(6) {
		w := scenario(t, Config{Seed: 200 + seed, Shards: 4, Clients: 6,
			Snapshots: worker.SnapshotPolicy{Entries: 30, KeepEntries: 2},
			Load:      &Load{OpInterval: 300 * ms, HoldFor: 100 * ms, TTLs: []Time{5 * second}}})
		for _, c := range w.Clients {
			c.runWorkload(w.cfg.Load)
		}
		for round := range 5 {
			l := w.Leader(0)
			follower := l%3 + 1
			w.Crash(follower)
			for k := range 20 {
				before := w.stats.MapChanges
				if !w.faults.changeMap(faultArgs{}) || !w.Until(2*second, func() bool {
					return w.stats.MapChanges > before
				}) {
					t.Fatalf("seed %d, round %d: change %d was not acknowledged", seed, round, k)
				}
			}
			w.Crash(l)
			w.Restart(follower)
			w.Run(w.upTo(second))
			w.Restart(l)
			if !w.Until(10*second, w.final.mapsEqual) {
				t.Fatalf("seed %d, round %d: %s", seed, round, w.final.staleMap(w.maps.newest.Generation))
			}
			if w.maps.acked < uint64(20*(round+1)) {
				t.Fatalf("seed %d, round %d: generation %d after 20 changes a round", seed, round, w.maps.acked)
			}
		}
		end(t, w)
	}
}

// TestSchedulingDelayCausesNoElections delays event loop steps by up to 150 ms, more than a Raft tick. Leaders
// and holds must be unaffected.
func TestSchedulingDelayCausesNoElections(t *testing.T) {
	w := scenario(t, Config{
		Seed: 210, Shards: 16, Clients: 20, Workers: 2,
		Load: &Load{OpInterval: 200 * ms, HoldFor: 100 * ms, TTLs: []Time{10 * second}},
	})
	for _, c := range w.Clients {
		c.runWorkload(w.cfg.Load)
	}
	w.Run(5 * second)
	terms := func() (sum uint64) {
		for id := range 17 {
			sum += w.term(shard.ID(id))
		}
		return sum
	}
	before, granted, lost := terms(), w.stats.Grants, w.stats.LostBy
	w.cfg.StepTime = 150 * ms
	w.Run(60 * second)
	if after := terms(); after != before {
		t.Errorf("got %d elections in one minute, want 0", after-before)
	}
	if w.stats.Grants < granted+500 {
		t.Errorf("got %d grants in one minute, want at least 500", w.stats.Grants-granted)
	}
	if w.stats.LostBy != lost {
		t.Errorf("locks were lost: %v before, %v after", lost, w.stats.LostBy)
	}
	w.cfg.StepTime = 50 * us
	end(t, w)
}

// TestReleaseWakesOne checks that a release causes no more replies with 4,000 waiters than with two.
func TestReleaseWakesOne(t *testing.T) {
	messages := func(waiters int) uint64 {
		w := scenario(t, Config{Seed: 220})
		holder := w.Lock(w.AddClient().Open(60*second), exclusive("x", 0), 5*second)
		const each = 400
		var first *Grant
		var c *Client
		for i := range waiters {
			if i%each == 0 {
				c = w.AddClient()
				c.Open(60 * second)
				w.Run(100 * ms)
			}
			g := c.Session.Acquire(exclusive("x", Wait))
			if first == nil {
				first = g
			}
			if i%20 == 0 {
				w.Run(ms)
			}
		}
		w.Run(3 * second)
		if st, _ := w.leader(1).loopOf(1).w.Status(1); st.Waits != waiters {
			t.Fatalf("got %d waits, want %d", st.Waits, waiters)
		}
		replies := uint64(0)
		w.onFrame = func(frame any) { // renewal acks do not count: they depend on the number of sessions
			f, _ := frame.(*nodev1.ExchangeResponse)
			replies += uint64(len(f.GetResponses()) + len(f.GetHints()))
		}
		holder.Release()
		if !w.Until(2*second, func() bool { return first.State == Held }) {
			t.Fatalf("with %d waiters the first was not granted", waiters)
		}
		w.Run(200 * ms)
		return replies
	}
	few, many := messages(2), messages(4000)
	t.Logf("%d and %d messages", few, many)
	if many > few {
		t.Errorf("a release caused %d replies with 2 waiters but %d with 4,000", few, many)
	}
}

// TestLogStaysShort checks that logs are compacted while a follower is down, and that the follower catches up
// from a snapshot.
func TestLogStaysShort(t *testing.T) {
	policy := worker.SnapshotPolicy{Entries: 200, KeepEntries: 50}
	w := scenario(t, Config{Seed: 230, Shards: 2, Clients: 8, Snapshots: policy, SnapshotTime: 2 * second,
		Load: &Load{OpInterval: 50 * ms, HoldFor: 20 * ms, TTLs: []Time{5 * second}}})
	for _, c := range w.Clients {
		c.runWorkload(w.cfg.Load)
	}
	follower := w.Leader(1)%3 + 1
	w.Crash(follower)
	longest := uint64(0)
	for range 60 {
		w.Run(second)
		for _, n := range w.nodes {
			for id := range shard.ID(3) {
				if n.running() {
					st, _ := n.loopOf(id).w.Status(id)
					longest = max(longest, st.LastIndex-st.FirstIndex+1)
				}
			}
		}
	}
	st, _ := w.nodes[w.Leader(1)-1].loopOf(1).w.Status(1)
	if st.LastIndex < 10*policy.Entries {
		t.Fatalf("last index %d is too low to exercise compaction", st.LastIndex)
	}
	// Allow for 20% jitter in the snapshot threshold and for the entries appended while a snapshot is
	// written.
	written := st.LastIndex / 60 * 3
	if limit := policy.Entries*6/5 + policy.KeepEntries + written; longest > limit {
		t.Errorf("got a log of %d entries while a follower was down, want at most %d", longest, limit)
	}
	installed := w.stats.Installed
	w.Restart(follower)
	if !w.Until(20*second, func() bool {
		st, ok := w.nodes[follower-1].loopOf(1).w.Status(1)
		return ok && w.stats.Installed > installed && st.Applied > 10*policy.Entries
	}) {
		t.Error("the follower did not catch up from a snapshot within 20 s")
	}
	end(t, w)
}

// TestThousandIdle keeps 1,200 sessions with three locks each idle for 30 minutes. No lock may be lost, and
// renewals must write no log entries.
func TestThousandIdle(t *testing.T) {
	const sessions, locks = 1200, 3
	w := scenario(t, Config{Seed: 240, Shards: 16, Jitter: ms, ClockPPM: 10_000})
	var grants []*Grant
	for i := range sessions {
		s := w.AddClient().Open([]Time{10 * second, 60 * second}[i%2])
		for k := range locks {
			grants = append(grants, s.Acquire(exclusive(fmt.Sprintf("idle/%d/%d", i, k), 0)))
		}
		w.Run(25 * ms) // a rejected session could open at another gateway, and later return with a commit
	}
	w.Run(5 * second)
	proposals := func() (sum uint64) {
		for _, n := range w.nodes {
			for _, l := range n.loops {
				sum += l.w.Counters().Proposals
			}
		}
		return sum
	}
	before := proposals()
	w.Run(30 * 60 * second)
	for _, g := range grants {
		if g.State != Held {
			t.Fatalf("%s is %v after half an hour", g.Req.Name, g.State)
		}
	}
	if n := w.Expired(); n != 0 {
		t.Errorf("%d registrations expired", n)
	}
	if n := proposals() - before; n > 0 {
		t.Errorf("got %d proposals for idle sessions, want 0", n)
	}
	end(t, w)
}
