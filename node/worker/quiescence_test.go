package worker

import (
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// awake counts the replicas of lock shards on running nodes that are not quiescent.
func (s *sim) awake() (count int) {
	for _, n := range s.nodes {
		if n.up && !n.paused {
			for _, r := range n.w.replicas {
				if r.shard != 0 && !r.group.Quiescence.Active() {
					count++
				}
			}
		}
	}
	return count
}

func (s *sim) waitQuiescent() {
	s.t.Helper()
	s.until(10*second, "quiescence", func() bool {
		return s.awake() == 0 && !slices.ContainsFunc(s.shards, func(id shard.ID) bool { return s.leader(id) == nil })
	})
	s.run(second)
}

// traffic runs the cluster for d, and counts the messages with beats and the other messages of lock shards.
func (s *sim) traffic(d Time, during func()) (rounds, others int) {
	s.trace = func(_ *simNode, _ *Input, out *Output) {
		for _, m := range out.Messages {
			if m.Beats != nil {
				rounds++
			} else if m.Shard != 0 {
				others++
			}
		}
	}
	for end := s.now + d; s.now < end; s.run(100 * milli) {
		if during != nil {
			during()
		}
	}
	s.trace = nil
	return rounds, others
}

// terms sums the terms of the lock shards' leaders, so any election changes the result.
func (s *sim) terms() (sum uint64) {
	for _, id := range s.shards {
		sum += s.waitLeader(id).w.byShard[id].group.Term
	}
	return sum
}

func (s *sim) othersThan(n *simNode) []*simNode {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(o *simNode) bool { return o == n })
}

// Idle shards cost messages per pair of nodes, also with renewals, lost rounds, a dead node or a restart.
func TestIdleShardsStayQuiescent(t *testing.T) {
	s := newSim(t, 1, 3, 300)
	s.waitQuiescent()
	expectQuiet := func(when string, during func()) {
		t.Helper()
		// Six directed pairs of nodes exchange a round and a response five times a second.
		if rounds, others := s.traffic(5*second, during); rounds > 6*2*26 || others > 0 || s.awake() > 0 {
			t.Fatalf("%s: %d messages with beats and %d others in 5 s; %d replicas are awake",
				when, rounds, others, s.awake())
		}
	}
	terms := s.terms()
	expectQuiet("idle", nil)

	acks := s.watch()
	var holders []*client
	for _, id := range s.shards[:30] {
		c := s.client(id, 3000)
		c.mustAcquire(s.nameIn(id, 0))
		holders = append(holders, c)
	}
	renew := func() {
		for _, c := range holders {
			c.renew()
		}
	}
	s.traffic(second, renew)
	expectQuiet("with renewals", renew)
	for _, c := range holders {
		if age := s.now - c.sent[acks.covered[c.stream]]; age > 400*milli {
			t.Fatalf("shard %d: the last acknowledged renewal is %d ms old", c.shard, age/milli)
		}
	}
	s.run(3500 * milli)
	if slices.ContainsFunc(holders, (*client).live) {
		t.Fatal("a lease in a quiescent shard did not expire")
	}

	s.waitQuiescent()
	s.partition(1)
	s.run(450 * milli)
	s.heal()
	expectQuiet("after lost rounds", nil)
	if s.terms() != terms {
		t.Fatal("a leader changed without a failure")
	}

	dead := s.nodes[0]
	dead.crash()
	s.waitQuiescent()
	expectQuiet("with a dead node", nil)
	for _, id := range s.shards {
		for _, m := range s.leader(id).w.Members(id) {
			if m.CaughtUp() != (m.Node != dead.id) {
				t.Fatalf("shard %d reports %+v while node %d is down", id, m, dead.id)
			}
		}
	}
	terms = s.terms()
	dead.restart()
	s.checkReplicas()
	s.waitQuiescent()

	// The node now leads nothing and lacks no entry, so its restart wakes no leader.
	dead.crash()
	s.run(2 * second)
	dead.restart()
	s.traffic(second, func() {
		for _, id := range s.shards {
			if st, _ := s.leader(id).w.Status(id); !st.Quiescent {
				t.Fatalf("the restart of a follower woke the leader of shard %d", id)
			}
		}
	})
	expectQuiet("after a restart", nil)
	s.checkReplicas()
	if s.terms() != terms {
		t.Fatal("a restart caused an election")
	}
}

// After a node fails, its shards elect leaders at a bounded rate, and a shard with a request goes first.
func TestWakingIsPaced(t *testing.T) {
	for name, c := range map[string]struct {
		fail  func(*simNode)
		limit Time
	}{"crash": {(*simNode).crash, 500 * milli}, "pause": {(*simNode).pause, 2100 * milli}} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 2, 3, 240, func(s *sim) { s.limits.Wakes, s.limits.Campaigns = 2, 2 })
			s.waitQuiescent()
			last := s.shards[len(s.shards)-1]
			client, failed := s.client(last, 60_000), s.leader(last)
			s.waitQuiescent()
			led := slices.DeleteFunc(slices.Clone(s.shards), func(id shard.ID) bool { return s.leader(id) != failed })
			c.fail(failed)
			req := client.acquireReq(1, s.nameIn(last, 0), 0)
			for start, granted := s.now, false; !granted; {
				if s.now-start > c.limit {
					t.Fatalf("no grant within %d ms", c.limit/milli)
				}
				for _, n := range s.othersThan(failed) {
					id := s.send(n, client.stream, last, req)
					s.run(25 * milli)
					granted = granted || len(s.responses[id]) > 0 && s.responses[id][0].Failure == nil
				}
			}
			if led = slices.DeleteFunc(led, func(id shard.ID) bool { return s.leader(id) != nil }); len(led) < 30 {
				t.Errorf("only %d shards still wait for their election", len(led))
			}
			s.waitQuiescent()
			s.terms()
		})
	}
}

// Pacing delays neither the step-down of leaders without a quorum nor the election in a shard with holds.
func TestPacingSparesLeadersAndHolds(t *testing.T) {
	s := newSim(t, 11, 3, 120, func(s *sim) { s.limits.Wakes = 1 })
	last := s.shards[len(s.shards)-1]
	s.client(last, 60_000).mustAcquire(s.nameIn(last, 0))
	s.waitQuiescent()
	old := s.leader(last)
	s.partition(old.id)
	s.run(2100 * milli)
	if slices.ContainsFunc(old.w.replicas, func(r *replica) bool { return r.leader != nil }) {
		t.Error("a leader in the minority has not stepped down")
	}
	if s.leader(last) == nil {
		t.Error("the shard with a hold has no leader")
	}
}

// A replica that recovery has isolated accepts no beat (W19).
func TestIsolatedReplicaAcceptsNoBeat(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	c, acks := s.client(1, 60_000), s.watch()
	s.waitQuiescent()
	leader := s.leader(1)
	for _, n := range s.othersThan(leader) {
		n.w.Survivor(1, s.replicaID(1, n.id), true)
	}
	s.traffic(second, func() { c.renew(leader) })
	if acks.byNode[leader.id] > 0 {
		t.Error("isolated replicas confirmed a renewal")
	}
}

// A survivor that was elected after its recovery had been committed must still be replaced.
func TestIsolatedLeaderIsSurvivor(t *testing.T) {
	s := newSim(t, 12, 3, 1)
	c, acks := s.client(1, 60_000), s.watch()
	s.waitQuiescent()
	leader := s.leader(1)
	if _, ok := leader.w.Survivor(1, s.replicaID(1, leader.id), true); !ok {
		t.Fatal("the leader's state was refused")
	}
	s.traffic(second, func() { c.renew(leader) })
	if acks.byNode[leader.id] > 0 {
		t.Error("an isolated leader acknowledged a renewal")
	}
}

// Followers replace a quiescent leader that cannot serve although its node is up, and that leader acks no renewal
// without a quorum.
func TestQuiescentLeaderFails(t *testing.T) {
	for name, fail := range map[string]func(s *sim, leader *simNode){
		"minority": func(s *sim, leader *simNode) { s.partition(leader.id) },
		"inbound loss": func(s *sim, leader *simNode) {
			for _, n := range s.othersThan(leader) {
				s.cut[[2]NodeID{n.id, leader.id}] = true
			}
		},
		"outbound loss": func(s *sim, leader *simNode) {
			for _, n := range s.othersThan(leader) {
				s.cut[[2]NodeID{leader.id, n.id}] = true
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 3, 3, 1)
			c, acks := s.client(1, 60_000), s.watch()
			s.waitQuiescent()
			old := s.leader(1)
			fail(s, old)
			s.traffic(2100*milli, func() { c.renew(old) })
			id := s.send(old, c.stream, 1, c.acquireReq(1, s.nameIn(1, 0), 0))
			s.run(milli)
			if r := s.responses[id]; len(r) == 0 || r[0].GetFailure().GetDetail().GetReason() != reason.NotLeader {
				t.Errorf("response %v after two election timeouts, want NOT_LEADER", r)
			}
			if acks.byNode[old.id] > 0 {
				t.Error("a leader without a quorum acknowledged a renewal")
			}
			s.until(3*second, "a new leader", func() bool { return s.leader(1) != nil })
		})
	}
	t.Run("disk stall", func(t *testing.T) {
		s := newSim(t, 4, 3, 1)
		s.waitQuiescent()
		old := s.leader(1)
		old.diskStalled = true
		s.until(500*milli, "a transfer", func() bool { return s.leader(1) != nil && s.leader(1) != old })
	})
	t.Run("replica destroyed", func(t *testing.T) {
		s := newSim(t, 5, 3, 30)
		s.waitQuiescent()
		old := s.leader(1)
		p := old.placement()
		p.Generation++
		p.Shards = slices.DeleteFunc(slices.Clone(p.Shards), func(p PlacedShard) bool { return p.Shard == 1 })
		old.in.Placement = p
		s.until(3*second, "a new leader", func() bool { return s.leader(1) != nil && s.leader(1) != old })
	})
}

// A follower that cannot hear the leader neither deposes nor wakes it.
func TestDeafFollower(t *testing.T) {
	s := newSim(t, 6, 3, 1)
	s.waitQuiescent()
	leader, terms := s.leader(1), s.terms()
	s.cut[[2]NodeID{leader.id, s.othersThan(leader)[0].id}] = true
	s.traffic(20*second, func() {
		if st, _ := leader.w.Status(1); !st.Quiescent {
			t.Fatal("the leader woke")
		}
	})
	s.heal()
	s.waitQuiescent()
	if s.terms() != terms {
		t.Error("the leader changed")
	}
}

// An RTT above the heartbeat interval delays renewals, but does not wake the group.
func TestQuiescenceOverWAN(t *testing.T) {
	s := newSim(t, 7, 3, 1, func(s *sim) { s.delay = func() Time { return 160 * milli } })
	c, acks := s.client(1, 60_000), s.watch()
	s.waitQuiescent()
	if _, others := s.traffic(10*second, func() { c.renew() }); others > 0 {
		t.Errorf("%d messages without beats", others)
	}
	if age := s.now - c.sent[acks.covered[c.stream]]; age > second {
		t.Errorf("the last acknowledged renewal is %d ms old", age/milli)
	}
}

// A shard that alternates between the two states sends no more messages than its heartbeats would be.
func TestIntermittentLoadCostsNoExtraMessages(t *testing.T) {
	for _, gapTicks := range []int{1, 3, 5, 7, 11} {
		s := newSim(t, 8, 3, 1)
		c, heartbeats := s.client(1, 60_000), 0
		s.trace = func(_ *simNode, _ *Input, out *Output) {
			for _, m := range out.Messages {
				if k := m.Msg.GetType(); m.Shard == 1 && (k == raftpb.MsgHeartbeat || k == raftpb.MsgHeartbeatResp) {
					heartbeats++
				}
			}
		}
		start := s.now
		for i := range 30 {
			c.mustAcquire(s.nameIn(1, i))
			s.run(Time(gapTicks) * 100 * milli)
		}
		if most := 4 * int((s.now-start)/(200*milli)+1); heartbeats > most {
			t.Errorf("one acquire per %d ticks: %d heartbeat messages, want at most %d", gapTicks, heartbeats, most)
		}
	}
}

// Only a response to a round that began after a renewal, from a voter in the leader's term, confirms it (W23).
func TestBeatsConfirmOnlyLikeReadIndex(t *testing.T) {
	s := newSim(t, 9, 3, 1)
	c, acks := s.client(1, 60_000), s.watch()
	s.waitQuiescent()
	leader := s.leader(1)
	follower := s.othersThan(leader)[0]
	g := leader.w.byShard[1].group
	beat := Beat{Shard: 1, From: g.ID, To: s.replicaID(1, follower.id), Term: g.Term, Commit: g.Log.Last()}
	s.partition(leader.id)
	before := leader.w.heartbeats.round
	c.renew(leader)
	s.run(450 * milli)
	respond := func(from NodeID, round uint64, change func(*Beat)) bool {
		b := beat
		change(&b)
		leader.in.Messages = append(leader.in.Messages, RaftMessage{Peer: from, Beats: []Beat{b},
			Msg: &raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), Index: &round}})
		s.run(milli)
		return acks.byNode[leader.id] > 0
	}
	same, after := func(*Beat) {}, leader.w.heartbeats.round
	switch {
	case respond(follower.id, before, same):
		t.Error("an earlier round confirmed the renewal")
	case respond(follower.id, after+10, same):
		t.Error("a round that was never sent confirmed the renewal")
	case respond(follower.id, after, func(b *Beat) { b.Term-- }):
		t.Error("a beat of an earlier term confirmed the renewal")
	case respond(follower.id, after, func(b *Beat) { b.To += 50 }):
		t.Error("a replica that is not a member confirmed the renewal")
	case respond(s.othersThan(leader)[1].id, after, same):
		t.Error("a node confirmed the renewal for another node's replica")
	case !respond(follower.id, after, same):
		t.Error("a valid response did not confirm the renewal")
	}

	// A follower that votes in a later term rejects the beat from that step on, before its vote is durable.
	other := s.othersThan(leader)[1]
	follower.in.Messages = append(follower.in.Messages,
		RaftMessage{Shard: 1, Peer: other.id, Msg: &raftpb.Message{
			Type: raftpb.MsgVote.Enum(), From: new(s.replicaID(1, other.id)), To: &beat.To, Term: new(beat.Term + 1),
			LogTerm: &beat.Term, Index: &beat.Commit, Context: []byte("CampaignTransfer"),
		}},
		RaftMessage{Peer: leader.id, Beats: []Beat{beat},
			Msg: &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), Index: &after}})
	follower.step()
	if slices.ContainsFunc(follower.out.Messages, func(m RaftMessage) bool { return m.Beats != nil }) {
		t.Error("a follower accepted a beat of an earlier term")
	}
}

// A learner becomes quiescent too, but its beats do not count towards a quorum.
func TestQuiescentLearner(t *testing.T) {
	s := newSim(t, 10, 5, 1, func(s *sim) { s.spare = 2 })
	c, acks := s.client(1, 60_000), s.watch()
	s.move(1, 0, 4).until(moveSwap)
	s.move(1, 0, 5).until(moveSwap)
	s.waitQuiescent()
	leader := s.leader(1)
	s.partition(leader.id, 4, 5)
	s.traffic(3*second, func() { c.renew(leader) })
	if acks.byNode[leader.id] > 0 {
		t.Error("learners confirmed a renewal")
	}
}

// A leader becomes quiescent although renewals keep arriving during ReadIndex rounds that outlast a heartbeat interval.
func TestSlowRoundsAllowQuiescence(t *testing.T) {
	s := newSim(t, 1, 3, 1)
	s.delay = func() Time { return 150 * milli }
	c, acks := s.client(1, 60_000), s.watch()
	renew := func() { c.renew() }
	s.traffic(3*second, renew)
	if _, others := s.traffic(3*second, renew); others > 0 || s.awake() > 0 {
		t.Errorf("%d messages without beats in 3 s; %d replicas are awake", others, s.awake())
	}
	if age := s.now - c.sent[acks.covered[c.stream]]; age > second {
		t.Errorf("the newest acknowledged renewal is %d ms old", age/milli)
	}
}

// With an RTT above the timeout of a ReadIndex request, a read still takes one to two RTTs: the late confirmation
// counts, but not for reads that arrived after the first request (W3).
func TestSlowReadIndexRounds(t *testing.T) {
	const rtt = 1400 * milli
	s := newSim(t, 1, 3, 1)
	leader, start := s.waitLeader(1), s.now
	s.delay = func() Time { return min((s.now-start)/10, rtt/2) } // a sudden delay would cause an election
	sentAt, completed := map[uint64]Time{}, 0
	s.onReply = func(_ *simNode, r Reply) {
		at, ok := sentAt[r.Response.GetId()]
		if !ok || at < start+6*rtt {
			return
		}
		completed++
		if took := s.now - at; r.Response.Failure != nil || took < rtt || took > 2*rtt+100*milli {
			t.Fatalf("a read took %d ms: %v", took/milli, r.Response)
		}
	}
	s.traffic(20*second, func() {
		read := &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: s.nameIn(1, 1)}}}
		sentAt[s.send(leader, 1, 1, read)] = s.now
	})
	if completed < 50 {
		t.Errorf("%d reads completed, want at least 50", completed)
	}
}
