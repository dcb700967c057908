package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"go.etcd.io/raft/v3/raftpb"
)

// TestRenewalsShareHeartbeats: confirmations of any number of renewals ride on
// the heartbeats that go out anyway, and a unary caller, who waits for the
// answer, gets one at once.
func TestRenewalsShareHeartbeats(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	var cs []*client
	for range 50 {
		cs = append(cs, s.client(1, 10_000))
	}
	beats := map[NodeID]int{}
	s.trace = func(from *simNode, _ *Input, out *Output) {
		for _, m := range out.Messages {
			if from == n && m.Shard == 1 && m.Msg.GetType() == raftpb.MsgHeartbeat {
				beats[m.Peer]++
			}
		}
	}
	rounds := n.w.Counters().Rounds
	const rest = 4 * second
	for end := s.now + rest; s.now < end; {
		for _, c := range cs {
			num := c.renew(n)
			sent := s.now
			s.run(8 * milli)
			if num > 1 && acks.covered[c.stream] < num-1 {
				t.Fatalf("renewal %d was sent %d ms ago and is not acknowledged", num-1, (sent-c.sent[num-1])/milli)
			}
		}
	}
	if got := n.w.Counters().Rounds - rounds; got > uint64(rest/(200*milli))+1 {
		t.Errorf("%d rounds in 4 s for 500 renewals, want one with each heartbeat at most", got)
	}
	for _, p := range s.nodes {
		if p != n && (beats[p.id] < 18 || beats[p.id] > 22) {
			t.Errorf("%d heartbeats to node %d in 4 s, want 20", beats[p.id], p.id)
		}
	}
	u := cs[0]
	for range 10 {
		id := u.probe(n, "")
		s.run(10 * milli)
		if len(s.responses[id]) == 0 || s.responses[id][0].Failure != nil {
			t.Fatal("a unary caller's renewal waited")
		}
		s.run(37 * milli)
	}
}

// TestPatientInventoriesShareHeartbeats: clients whose names move ask for lists all the
// time. Those that can wait cost no confirmation of their own; others wait for nothing.
func TestPatientInventoriesShareHeartbeats(t *testing.T) {
	s := newSim(t, 34, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 10_000)
	c.mustAcquire(s.nameIn(1, 0))
	answered := map[uint64]Time{}
	s.trace = func(from *simNode, _ *Input, out *Output) {
		for _, r := range out.Replies {
			if r.Response.GetInventory() != nil {
				answered[r.Response.Id] = s.now
			}
		}
	}
	ask := func(patient bool) uint64 {
		return s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: c.reg, Batchable: patient}}})
	}
	rounds, asked := n.w.Counters().Rounds, map[uint64]Time{}
	const load = 4 * second
	for end := s.now + load; s.now < end; s.run(10 * milli) {
		asked[ask(true)] = s.now
	}
	if got := n.w.Counters().Rounds - rounds; got > uint64(load/(200*milli))+1 {
		t.Errorf("%d rounds in 4 s for %d lists, want one with each heartbeat at most", got, len(asked))
	}
	s.run(250 * milli)
	for id, at := range asked {
		if took := answered[id] - at; answered[id] == 0 || took > 250*milli {
			t.Fatalf("a list was answered after %d ms", took/milli)
		}
	}
	for range 10 {
		id := ask(false)
		s.run(10 * milli)
		if answered[id] == 0 {
			t.Fatal("a list that something waits for waited")
		}
		s.run(37 * milli)
	}
}

// TestCommitsRideOnAppends: under load, with appends on the way all the time,
// followers learn of commits by the next append, not by messages of their own,
// each of which would cost an answer and a place in the log writer's queue.
func TestCommitsRideOnAppends(t *testing.T) {
	s := newSim(t, 32, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	var full, empty int
	s.trace = func(from *simNode, _ *Input, out *Output) {
		for _, m := range out.Messages {
			if m.Msg.GetType() != raftpb.MsgApp || m.Shard != 1 {
				continue
			}
			if len(m.Msg.GetEntries()) > 0 {
				full++
			} else {
				empty++
			}
		}
	}
	const load = 3 * second
	for end := s.now + load; s.now < end; {
		c.seq++
		s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, int(c.seq)), 0))
		s.run(milli)
	}
	if full < 1000 {
		t.Fatalf("only %d appends in 3 s of load", full)
	}
	if most := 2 * (int(load/tellCommit) + 2); empty > most {
		t.Errorf("%d appends without entries beside %d with some, want at most %d", empty, full, most)
	}
	s.run(second)
	s.checkReplicas()
}

// TestRenewalsWriteNothing: sessions that hold locks and renew, ten thousand
// times and more, cost no entry but the leader's time every few seconds, and
// none of them ends (T33).
func TestRenewalsWriteNothing(t *testing.T) {
	s := newSim(t, 33, 3, 1)
	n := s.waitLeader(1)
	var cs []*client
	for i := range 60 {
		c := s.client(1, 2_000)
		c.mustAcquire(s.nameIn(1, i))
		cs = append(cs, c)
	}
	r := n.w.byShard[1]
	before, renewals := r.log.last(), n.w.Counters().Renewals
	const rest = 120 * second
	for end := s.now + rest; s.now < end; s.run(600 * milli) {
		for _, c := range cs {
			c.renew(n)
		}
		if s.leader(1) != n {
			t.Fatal("the leader changed")
		}
	}
	for i, c := range cs {
		if !c.live() {
			t.Errorf("session %d ended although it renewed", i)
		}
	}
	if got := n.w.Counters().Renewals - renewals; got < 10_000 {
		t.Fatalf("only %d renewals were confirmed", got)
	}
	if got, most := r.log.last()-before, uint64(rest/logTimeEvery); got > most {
		t.Errorf("%d entries were written while sessions only renewed, want at most %d", got, most)
	}
}
