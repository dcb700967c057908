package worker

import (
	"fmt"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// checkpoint returns the time until the registration's applied checkpoint, or 0 if it has none.
func (c *client) checkpoint() Time {
	l := c.s.waitLeader(1).w.byShard[1].leader
	if deadline := l.m.CheckpointOf(shard.Registration(c.reg)); deadline != 0 {
		return Time(deadline - l.leaderTime())
	}
	return 0
}

// holders returns clients that hold one lock each, which has their name, with a TTL of a minute.
func (s *sim) holders(n int) (cs []*client) {
	s.waitLeader(1)
	for range n {
		c := s.client(1, 60_000)
		c.mustAcquire(c.name)
		cs = append(cs, c)
	}
	return cs
}

// failOverAndCheckpoint crashes the leader, and returns its successor once that has checkpointed c.
func (s *sim) failOverAndCheckpoint(c *client) *simNode {
	s.t.Helper()
	s.waitLeader(1).crash()
	n := s.waitLeader(1)
	s.until(timeEntryInterval+second, "the checkpoint", func() bool { return c.checkpoint() != 0 })
	return n
}

// entriesDuring returns the number of entries that shard 1 applies while f runs.
func (s *sim) entriesDuring(f func()) uint64 {
	m := s.waitLeader(1).w.Machine(1)
	before := m.Applied()
	f()
	return m.Applied() - before
}

// Once a leader has heard from a session, it writes nothing for it, however late its renewals are (W7).
func TestLateRenewalsWriteNothing(t *testing.T) {
	s := newSim(t, 30, 3, 1)
	inherited, acks := s.holders(1)[0], s.watch()
	s.waitLeader(1).crash()
	s.waitLeader(1)
	inherited.renew()
	cs := append(s.holders(1), inherited)
	entries := s.entriesDuring(func() {
		for range 2 {
			s.run(57 * second)
			for _, c := range cs {
				number := c.renew()
				s.until(second, "the acknowledgement", func() bool { return acks.covered[c.stream] == number })
			}
		}
	})
	if entries != 0 {
		t.Errorf("late renewals wrote %d entries", entries)
	}
}

func TestRenewalsShareClearingEntries(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	cs, acks := s.holders(50), s.watch()
	s.failOverAndCheckpoint(cs[0])
	entries := s.entriesDuring(func() {
		for _, c := range cs {
			c.renew()
			s.run(3 * milli)
		}
		s.run(3 * timeEntryInterval)
	})
	if entries > 3 || len(acks.covered) != len(cs) {
		t.Errorf("%d entries renewed %d sessions, want one entry per tick for all 50", entries, len(acks.covered))
	}
}

func TestHoldCheckAfterCheckpoint(t *testing.T) {
	s := newSim(t, 32, 3, 1)
	c := s.holders(1)[0]
	s.failOverAndCheckpoint(c)
	q := &nodev1.Request{Op: &nodev1.Request_HoldCheck{HoldCheck: &nodev1.HoldCheck{
		SessionId: c.session[:], Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS,
	}}}
	s.stickDisks(true)
	for range 2 { // the second finds the clearing entry in flight
		r := c.do(q)
		if r.GetFailure().GetDetail().GetReason() != reason.Frozen {
			t.Fatalf("got %v before the checkpoint was cleared, want a retry", r)
		}
	}
	s.stickDisks(false)
	s.run(200 * milli)
	r := c.do(q)
	if r.GetHoldCheck().GetLeaseMs() != c.ttl || c.checkpoint() != 0 {
		t.Errorf("got %v with the checkpoint %v, want a full TTL and none", r, c.checkpoint())
	}
}

// A process pause extends a deadline, but no response reports more than the checkpoint (W6).
func TestPauseAfterCheckpoint(t *testing.T) {
	s := newSim(t, 33, 3, 1)
	c := s.holders(1)[0]
	n := s.failOverAndCheckpoint(c)
	limit := c.checkpoint()
	n.in.ProcessPause = int64(3 * second)
	grant := c.mustGrant("x")
	check := c.do(&nodev1.Request{Op: &nodev1.Request_HoldCheck{HoldCheck: &nodev1.HoldCheck{
		SessionId: c.session[:], Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_UNLESS_HOLDING,
	}}}).GetHoldCheck()
	if !about(Time(grant.LeaseMs)*milli, limit) || !about(Time(check.GetLeaseMs())*milli, limit) ||
		!about(c.left(), limit+3*second) {
		t.Errorf("got %v and %v with %v left, want leases of %v", grant, check, c.left(), limit)
	}
}

// An acquire restarts the lease of an empty registration, but a checkpoint behind it in the log has the old deadline.
func TestGrantAheadOfCheckpoint(t *testing.T) {
	s := newSim(t, 34, 3, 1)
	c, n := s.holders(1)[0], s.leader(1)
	s.run(30 * second)
	s.stickDisks(true)
	c.send(n, c.cancel(1, c.name))
	s.run(10 * milli)
	id := c.send(n, c.next("x"))
	s.run(10 * milli)
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: s.nodes[int(n.id)%3].id})
	s.run(10 * milli)
	s.stickDisks(false)
	s.until(second, "the grant", func() bool { return len(s.responses[id]) > 0 })
	if g := s.responses[id][0].GetAcquire().GetGranted(); !about(Time(g.GetLeaseMs())*milli, 30*second) {
		t.Errorf("got %v, want the 30 s of the checkpoint", s.responses[id][0])
	}
}

// A successor could have continued the leader time directly after the proposal of this grant.
func TestGrantBeforeReady(t *testing.T) {
	s := newSim(t, 35, 5, 1)
	c := s.holders(1)[0]
	s.failOverAndCheckpoint(c)
	n := s.newLeaderNotReady()
	id := c.send(n, c.next("x"))
	s.run(500 * milli)
	s.stickDisks(false)
	s.until(second, "the grant", func() bool { return len(s.responses[id]) > 0 })
	lease := Time(s.responses[id][0].GetAcquire().GetGranted().GetLeaseMs()) * milli
	if !about(lease, c.checkpoint()+10*milli) {
		t.Errorf("got a lease of %v, want the checkpoint's %v", lease, c.checkpoint())
	}
}

// A checkpoint is also cleared for a session that sends no renewals because it needs none.
func TestCheckpointClearedWithoutRenewal(t *testing.T) {
	s := newSim(t, 36, 3, 1)
	cs, waiter := s.holders(3), s.client(1, 60_000)
	idle, busy, poll := cs[0], cs[1], waiter.nextPoll(cs[2].name)
	waiter.mustWait(poll)
	s.failOverAndCheckpoint(waiter)
	waiter.mustWait(poll)
	idle.do(idle.cancel(1, idle.name))
	busy.do(busy.cancel(1, busy.name))
	busy.mustAcquire("x")
	s.run(second)
	if waiter.checkpoint() != 0 || busy.checkpoint() != 0 {
		t.Errorf("a wait left the checkpoint %v, and a first hold %v", waiter.checkpoint(), busy.checkpoint())
	}
	s.run(60 * second)
	entries := s.entriesDuring(func() { s.run(2 * timeEntryInterval) })
	if entries != 0 || !idle.live() {
		t.Errorf("the idle shard wrote %d entries; its registration is live: %v", entries, idle.live())
	}
}

// A forced release that precedes a checkpoint in the log changes the epoch, so the leader must write another.
func TestCheckpointAgain(t *testing.T) {
	s := newSim(t, 37, 3, 1)
	c := s.holders(1)[0]
	c.mustAcquire("x")
	s.leader(1).crash()
	n := s.waitLeader(1)
	s.run(timeEntryInterval - 100*milli)
	s.stickDisks(true)
	q := &nodev1.ForceRelease{Name: "x", Actor: "op", Reason: "test"}
	s.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: q}})
	s.run(200 * milli)
	s.stickDisks(false)
	s.until(second, "the checkpoint", func() bool { return c.checkpoint() != 0 })
}

func TestCheckpointsSpanEntries(t *testing.T) {
	s := newSim(t, 38, 3, 1)
	n := s.waitLeader(1)
	for i := range maxCheckpointsPerEntry {
		c := s.session(fmt.Sprint("s", i), 60_000)
		c.send(n, c.next(c.name))
		if i%256 == 255 {
			s.run(20 * milli)
		}
	}
	m, checkpoints := s.failOverAndCheckpoint(s.holders(1)[0]).w.Machine(1), 0
	for v := range m.Registrations {
		if m.CheckpointOf(v.Registration) != 0 {
			checkpoints++
		}
	}
	if checkpoints != maxCheckpointsPerEntry+1 {
		t.Errorf("got %d checkpoints, want %d", checkpoints, maxCheckpointsPerEntry+1)
	}
}
