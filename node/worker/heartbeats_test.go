package worker

import (
	"testing"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"go.etcd.io/raft/v3/raftpb"
)

// In an active shard, tags share one ReadIndex round per raft heartbeat. A hold check starts a round immediately.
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
	rounds := n.w.Counters().ReadIndexRounds
	const duration = 4 * second
	for end := s.now + duration; s.now < end; {
		for i, c := range cs {
			if i%10 == 0 {
				c.seq++
				s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, i), 0))
			}
			num := c.renew(n)
			sent := s.now
			s.run(8 * milli)
			if num > 1 && acks.covered[c.stream] < num-1 {
				t.Fatalf("renewal %d was sent %d ms ago and is not acknowledged", num-1, (sent-c.sent[num-1])/milli)
			}
		}
	}
	if got := n.w.Counters().ReadIndexRounds - rounds; got > uint64(duration/(200*milli))+1 {
		t.Errorf("%d rounds in 4 s for 500 renewals, want one with each heartbeat at most", got)
	}
	for _, p := range s.nodes {
		if p != n && (beats[p.id] < 18 || beats[p.id] > 22) {
			t.Errorf("%d heartbeats to node %d in 4 s, want 20", beats[p.id], p.id)
		}
	}
	u := cs[0]
	for range 10 {
		id := u.holdCheck(n, "")
		s.run(10 * milli)
		if len(s.responses[id]) == 0 || s.responses[id][0].Failure != nil {
			t.Fatal("a hold check waited")
		}
		s.run(37 * milli)
	}
}

// Under load, followers learn the commit index from the next append. Separate empty appends would each cost a
// response and a log write.
func TestCommitsPiggybackOnAppends(t *testing.T) {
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
	if most := 2 * (int(load/raftgroup.CommitNotifyInterval) + 2); empty > most {
		t.Errorf("%d empty and %d non-empty appends, want at most %d empty", empty, full, most)
	}
	s.run(second)
	s.checkReplicas()
}

// Renewals keep sessions alive without writing log entries.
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
	before, renewals := r.group.Log.Last(), n.w.Counters().Renewals
	const duration = 120 * second
	for end := s.now + duration; s.now < end; s.run(600 * milli) {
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
	if got, most := r.group.Log.Last()-before, uint64(duration/timeEntryInterval); got > most {
		t.Errorf("%d entries were written while sessions only renewed, want at most %d", got, most)
	}
}
