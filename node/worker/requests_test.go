package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// newWaitSim returns a session that does not wait yet, and the release of the lock "x", which another session holds.
func newWaitSim(t *testing.T) (u *client, release *nodev1.Request) {
	s := newSim(t, 90, 3, 1)
	q := &nodev1.Release{Name: "x", Token: s.session("holder", 600_000).mustGrant("x").Token}
	return s.session("waiter", 10_000), &nodev1.Request{Op: &nodev1.Request_Release{Release: q}}
}

// grantOf waits for the grant that follows or replaces the first response to a request, and returns its lease.
func (s *sim) grantOf(id uint64) (lease Time) {
	s.t.Helper()
	s.until(5*second, "the grant", func() bool {
		for _, r := range s.responses[id] {
			if g := r.GetAcquire().GetGranted(); g != nil {
				lease = Time(g.LeaseMs) * milli
				return true
			}
		}
		return false
	})
	return lease
}

func TestFirstAcquireTakesOneEntry(t *testing.T) {
	s := newSim(t, 90, 3, 1)
	w := s.waitLeader(1).w
	before := w.Machine(1).Applied()
	s.session("u", 10_000).mustGrant("x")
	if entries := w.Machine(1).Applied() - before; entries != 1 {
		t.Errorf("got %d entries, want 1", entries)
	}
}

// A client that polls for three TTLs keeps its place without any command. The only entries log leader time.
func TestRepeatedWaitProposesNothing(t *testing.T) {
	u, release := newWaitSim(t)
	s, n, poll := u.s, u.s.leader(1), u.nextPoll("x")
	first := u.mustWait(poll)
	applied, before := n.w.Machine(1).Applied(), n.w.Counters()
	for range 10 {
		s.run(3 * second)
		if w := u.mustWait(poll); w.Registration != first.Registration || w.Epoch != first.Epoch || w.Epoch == 0 {
			t.Fatalf("got %v, want the tag of %v", w, first)
		}
	}
	entries, after := n.w.Machine(1).Applied()-applied, n.w.Counters()
	commands, waits := after.AppliedCommands-before.AppliedCommands, after.Waits-before.Waits
	if entries > uint64(30*second/timeEntryInterval) || commands+waits > 0 {
		t.Errorf("the repeats caused %d entries with %d commands, and count as %d waits", entries, commands, waits)
	}
	id := u.send(n, poll)
	s.run(100 * milli)
	u.do(release)
	s.grantOf(id)
}

func TestRepeatedWaitHasCurrentPosition(t *testing.T) {
	u, _ := newWaitSim(t)
	u.mustWait(u.nextPoll("x"))
	u.mustWait(u.nextPoll("x"))
	poll := u.nextPoll("x")
	first := u.mustWait(poll)
	u.do(u.cancel(2, "x"))
	if again := u.mustWait(poll); first.Position != 2 || again.Position != 1 {
		t.Errorf("got the positions %d and %d, want 2 and 1", first.Position, again.Position)
	}
}

// Once a session is registered, its commands carry neither its ID nor its client name into the log.
func TestEntriesNameRegistration(t *testing.T) {
	s := newSim(t, 90, 1, 1)
	c := s.client(1, 10_000)
	var commands []shard.Command
	s.trace = func(_ *simNode, _ *Input, out *Output) {
		for _, a := range out.Appends {
			for _, e := range a.Entries {
				b, _ := shard.DecodeBatch(e.GetData())
				commands = append(commands, b.Commands...)
			}
		}
	}
	c.release(1, "x", c.mustAcquire("x"))
	if len(commands) != 2 || commands[0].NamesSession() || commands[1].NamesSession() {
		t.Errorf("got %+v, want two commands of the registration", commands)
	}
}

// The registration that the leader chose can end before the command applies. The gateway's repeat then learns why.
func TestCommandAfterRevocation(t *testing.T) {
	for actor, want := range map[string]string{"ann": "ann", "": "an admin"} {
		s := newSim(t, 90, 3, 1)
		c := s.client(1, 10_000)
		c.send(s.leader(1), c.closeReq(lockv1.LostReason_LOST_REASON_REVOKED, actor, "stuck"))
		acquire := c.next("x")
		if r := c.do(acquire); reason.Of(r.Failure) != reason.NoRegistration {
			t.Errorf("first attempt: got %v", r)
		}
		for _, q := range []*nodev1.Request{acquire, c.cancel(1, "x"), c.releaseReq(1, "x", 1)} {
			d := c.do(q).Failure.GetDetail()
			if d.GetReason() != reason.SessionEnded || d.Actor != want || d.Comment != "stuck" {
				t.Errorf("%v: got %v, want a revocation by %q", q, d, want)
			}
		}
	}
}

func TestClosedSessionHasNoActor(t *testing.T) {
	c := newSim(t, 90, 1, 1).client(1, 10_000)
	c.do(c.closeReq(lockv1.LostReason_LOST_REASON_CLOSED, "ann", "done"))
	if d := c.do(c.next("x")).Failure.GetDetail(); d.GetReason() != reason.SessionEnded || d.Actor+d.Comment != "" {
		t.Errorf("got %v, want the end of the session without an actor", d)
	}
}

func TestRepeatedWaitNeedsQuorum(t *testing.T) {
	u, _ := newWaitSim(t)
	s, n, poll := u.s, u.s.leader(1), u.nextPoll("x")
	u.mustWait(poll)
	s.partition(n.id)
	id := u.send(n, poll)
	s.run(5 * second)
	if rs := s.responses[id]; len(rs) != 1 || rs[0].Failure == nil {
		t.Errorf("got %v, want only a failure", rs)
	}
}

func TestWaitThatEndsDuringItsRepeatIsProposed(t *testing.T) {
	u, release := newWaitSim(t)
	s, n, poll := u.s, u.s.leader(1), u.nextPoll("x")
	u.mustWait(poll)
	u.send(n, release)
	s.run(milli)
	id := u.send(n, poll)
	s.grantOf(id)
	if len(s.responses[id]) != 1 {
		t.Errorf("got %v, want only the grant", s.responses[id])
	}
}

// A repeat that is served as a read can overtake the entry that grants its wait. The client counts the grant's lease
// from the repeat, so the time since the earlier proposal must not be added.
func TestRepeatedWaitCountsLeaseFromArrival(t *testing.T) {
	u, release := newWaitSim(t)
	s, n, poll := u.s, u.s.leader(1), u.nextPoll("x")
	u.mustGrant("held") // so that the repeat does not move the deadline
	u.mustWait(poll)
	s.run(3 * second)
	for _, n := range s.nodes {
		n.syncTime = 600 * milli
	}
	u.send(n, release)
	s.run(500 * milli)
	sent, left := s.now, u.left()
	id := u.send(n, poll)
	lease := s.grantOf(id)
	if s.responses[id][0].GetAcquire().GetWaiting() == nil {
		t.Fatal("the repeat did not overtake the release")
	}
	if !about(lease, left) {
		t.Errorf("got a lease of %v after %v, but %v were left when the repeat was sent", lease, s.now-sent, left)
	}
}

func TestWaitRenewsOnlyRegistrationWithoutHolds(t *testing.T) {
	// The first repeat is served as a read, and the second is an entry.
	for _, id := range []*nodev1.AcquireId{{Seq: 9}, {RequestId: []byte("0123456789abcdef")}} {
		for holds, want := range map[bool]Time{false: 10 * second, true: 4 * second} {
			u, _ := newWaitSim(t)
			if holds {
				u.mustGrant("held")
			}
			poll := u.nextPoll("x")
			poll.GetAcquire().Id = id
			for range 2 {
				u.s.run(3 * second)
				u.mustWait(poll)
			}
			if left := u.left(); !about(left, want) {
				t.Errorf("%v, holds %v: got a lease of %v, want %v", id, holds, left, want)
			}
		}
	}
}

// An empty registration does not expire, which would be final for a session with request IDs.
func TestEmptyRegistrationGoesIdle(t *testing.T) {
	s := newSim(t, 91, 3, 1)
	u := s.session("u", 2_000)
	first := u.mustGrant("x")
	u.do(u.cancel(u.seq, "x"))
	s.run(5 * second)
	g := u.mustGrant("x")
	if g.Registration != first.Registration || !about(Time(g.LeaseMs)*milli, 2*second) {
		t.Errorf("got %v after %v, want the same registration with a new lease", g, first)
	}
	s.run(2100 * milli)
	if s.leader(1).w.Machine(1).Stats().Holds != 0 {
		t.Error("the hold did not expire")
	}
}
