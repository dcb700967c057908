package worker

import (
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

func withSpare(n int) func(*sim) { return func(s *sim) { s.spare = n } }

// busySession repeatedly acquires and releases a lock, so that entries are in flight during a replica move.
type busySession struct {
	c     *client
	name  string
	held  uint64
	count int
}

func (l *busySession) cycle() {
	if l.held != 0 {
		l.c.release(l.c.seq, l.name, l.held)
	}
	l.held = l.c.mustAcquire(l.name)
	l.count++
}

// Replicas of a lock shard and of the meta shard move to a spare node and back. Holds survive, the old
// replica's data is deleted, and its ID is not reused.
func TestMoveReplica(t *testing.T) {
	for _, id := range []shard.ID{1, 0} {
		for from := range NodeID(3) {
			from++
			s := newSim(t, uint64(from), 4, 1, withSpare(1), func(s *sim) {
				s.policy = SnapshotPolicy{Entries: 10, KeepEntries: 2}
				s.snapshotTime = 30 * milli
			})
			s.waitLeader(id)
			s.waitLeader(1)
			c, d := s.client(1, 60_000), s.client(1, 60_000)
			held := s.nameIn(1, 1)
			token := c.mustAcquire(held)
			l := &busySession{c: d, name: s.nameIn(1, 2)}
			old := s.on(id, from)
			m := s.move(id, from, 4)
			for !m.act() {
				l.cycle()
			}
			s.checkReplicas()
			s.checkMembers(id)
			n := s.nodes[from-1]
			if _, there := n.disk[id]; there || n.tombs[id] != old.Replica+1 || n.w.byShard[id] != nil {
				t.Fatalf("node %d still has state of replica %d", from, old.Replica)
			}
			back := s.move(id, 4, from)
			back.finish()
			s.checkReplicas()
			s.checkMembers(id)
			if p := s.on(id, from); p.Replica == old.Replica {
				t.Fatal("a replica id was used twice")
			}
			s.waitLeader(1)
			if got := c.acquire(held, 0).GetAcquire().GetEnded(); got == nil || got.Holders[0].Token != token {
				t.Fatalf("the lock that was held through both moves: %v", got)
			}
		}
	}
}

// Destroying a replica deletes all its snapshot files, including one that is being written.
func TestDestroyRemovesSnapshotFiles(t *testing.T) {
	s := newSim(t, 4, 4, 1, withSpare(1), func(s *sim) {
		s.policy = SnapshotPolicy{Entries: 10, KeepEntries: 2}
		s.snapshotTime = 30 * milli
	})
	s.waitLeader(1)
	l := &busySession{c: s.client(1, 60_000), name: s.nameIn(1, 2)}
	m := s.move(1, 2, 4)
	for !m.act() {
		l.cycle()
	}
	n := s.nodes[1]
	s.until(5*second, "the files are gone", func() bool {
		return n.w.byShard[1] == nil && len(n.files) == 1 &&
			len(n.w.destroyed)+len(n.w.abandonedWrites)+n.w.snapshotWrites == 0
	})
}

// The leader crashes before a learner learns of its promotion, and the election needs that learner's vote.
func TestPromotedLearnerVotes(t *testing.T) {
	for seed := range uint64(8) {
		s := newSim(t, seed, 4, 1, withSpare(1))
		lead := s.waitLeader(1)
		from := lead.id%3 + 1
		m := s.move(1, from, 4)
		m.until(moveSwap)
		s.partition(4)
		m.until(moveRemove)
		if s.nodes[3].w.byShard[1].group.IsIncomingVoter(m.to.Replica) {
			t.Fatal("the partitioned learner applied its promotion")
		}
		lead = s.waitLeader(1)
		lead.crash()
		s.heal()
		s.until(10*second, "a leader", func() bool { return s.leader(1) != nil })
		lead.start()
		m.finish()
		s.checkReplicas()
		s.checkMembers(1)
	}
}

// The leader, or every node, crashes at each point of a conf change. All replicas must agree on the result,
// also after another restart.
func TestCrashDuringConfChange(t *testing.T) {
	for at := range Time(24) {
		for _, all := range []bool{false, true} {
			s := newSim(t, uint64(at), 4, 1, withSpare(1))
			lead := s.waitLeader(1)
			l := &busySession{c: s.client(1, 60_000), name: s.nameIn(1, 1)}
			l.cycle()
			m := s.move(1, lead.id%3+1, 4)
			m.until(moveSwap)
			lead = s.waitLeader(1)
			s.setMembers(lead, 1, m.target())
			s.run(at * milli / 2)
			for _, n := range s.nodes {
				if n == lead || all {
					n.crash()
				}
			}
			s.run(20 * milli)
			if all {
				for _, n := range s.nodes {
					n.start()
				}
			}
			s.waitLeader(1)
			l.cycle()
			lead.restart()
			m.finish()
			l.cycle()
			s.checkReplicas()
			s.checkMembers(1)
		}
	}
}

// An unreachable learner is not promoted, does not block commits, and can be removed.
func TestLearnerThatNeverCatchesUp(t *testing.T) {
	s := newSim(t, 5, 4, 1, withSpare(1))
	s.waitLeader(1)
	s.partition(4)
	m := s.move(1, 1, 4)
	for end := s.now + 5*second; s.now < end; s.run(5 * milli) {
		m.act()
		if m.step > moveLearner {
			t.Fatal("an unreachable learner was reported as caught up")
		}
	}
	l := &busySession{c: s.client(1, 60_000), name: s.nameIn(1, 1)}
	l.cycle()
	n := s.waitLeader(1)
	m.step = moveSwap
	id := s.setMembers(n, 1, m.target())
	s.run(100 * milli)
	if a := s.results[id]; !strings.Contains(a.Members.GetRejectReason(), "has not caught up") &&
		!strings.Contains(a.Members.GetRejectReason(), "transfer the leadership first") {
		t.Fatalf("unexpected result: %+v", a)
	}
	(&move{s: s, id: 1, from: m.to, step: moveRemove}).finish()
	s.heal()
	s.until(5*second, "its replica is gone", func() bool { return s.nodes[3].w.byShard[1] == nil })
	s.checkReplicas()
	s.checkMembers(1)
}

// A snapshot that predates a new member is replaced, even on an idle shard and after a failed write.
func TestLearnerNeedsASnapshotOfItsOwn(t *testing.T) {
	s := newSim(t, 12, 4, 1, withSpare(1))
	n := s.waitLeader(1)
	s.diskFull = true
	m := s.move(1, 0, 4)
	for end := s.now + 4*second; s.now < end; s.run(5 * milli) {
		m.act()
	}
	if errs := n.w.counters.SnapshotErrors; errs == 0 || errs > 2 || s.nodes[3].w.byShard[1].group.Initialized() {
		t.Fatalf("%d tries to write a snapshot in 4 s", errs)
	}
	s.diskFull = false
	m.finish()
	s.checkReplicas()
}

// A follower that missed a conf change takes the configuration from a later snapshot.
func TestConfChangeArrivesInSnapshot(t *testing.T) {
	s := newSim(t, 6, 5, 1, withSpare(1), func(s *sim) { s.policy = SnapshotPolicy{Entries: 20, KeepEntries: 2} })
	lead := s.waitLeader(1)
	away := s.nodes[lead.id%4]
	s.partition(away.id)
	gone := s.nodes[away.id%4]
	l := &busySession{c: s.client(1, 60_000), name: s.nameIn(1, 1)}
	m := s.move(1, gone.id, 5)
	for !m.act() {
		l.cycle()
	}
	for range 40 {
		l.cycle()
	}
	before := away.w.counters.SnapshotsInstalled
	s.heal()
	s.checkReplicas()
	if away.w.counters.SnapshotsInstalled == before {
		t.Fatal("the follower caught up without a snapshot")
	}
	s.checkMembers(1)
}

// Invalid or unsafe membership requests are rejected with a reason.
func TestRejectedMembers(t *testing.T) {
	s := newSim(t, 7, 6, 1, withSpare(3))
	s.waitLeader(1)
	m := s.move(1, 0, 4)
	m.until(moveSwap)
	n := s.waitLeader(1)
	lead := s.on(1, n.id)
	voters := slices.DeleteFunc(slices.Clone(s.listed(1)), func(p Peer) bool { return p.Learner })
	others := slices.DeleteFunc(slices.Clone(voters), func(p Peer) bool { return p.Replica == lead.Replica })
	four := s.on(1, 4)
	promoted := Peer{Replica: four.Replica, Node: 4}
	for _, c := range []struct {
		want   string
		target []Peer
	}{
		{"there must be a voter", nil},
		{"there must be a voter", []Peer{four}},
		{"transfer the leadership first", append(slices.Clone(others), four)},
		{"at most two voters may change", []Peer{lead, promoted}},
		{"map that lists replica 77", append(slices.Clone(voters), Peer{Replica: 77, Node: 5, Learner: true})},
		{"is on node 4, not 5", append(slices.Clone(voters), Peer{Replica: four.Replica, Node: 5})},
		{"different ids and nodes", append(slices.Clone(voters), promoted, promoted)},
		{"", append(slices.Clone(voters), four)},
	} {
		id := s.setMembers(n, 1, c.target)
		s.run(50 * milli)
		a, ok := s.results[id]
		if !ok || a.Err != nil || NodeID(a.Members.GetLeaderNode()) != n.id ||
			a.Members.GetConverged() != (c.want == "") ||
			(c.want == "") != (a.Members.GetRejectReason() == "") ||
			!strings.Contains(a.Members.GetRejectReason(), c.want) {
			t.Errorf("%v: %+v, want %q", c.target, a, c.want)
		}
	}
	// A change is rejected if it would leave a majority of the voters down.
	s.nodes[others[0].Node-1].crash()
	s.run(1500 * milli)
	id := s.setMembers(n, 1, []Peer{lead, others[0], four})
	other := s.nodes[others[1].Node-1]
	oid := s.setMembers(other, 1, voters)
	s.run(50 * milli)
	if a := s.results[id]; !strings.Contains(a.Members.GetRejectReason(), "only 1 of the 2 voters") {
		t.Errorf("unexpected result: %+v", a)
	}
	if a := s.results[oid]; a.Err != ErrNotLeader || a.Leader != n.id {
		t.Errorf("follower returned %+v, want ErrNotLeader with a hint", a)
	}
	id = s.setMembers(n, 1, append(slices.Clone(voters), promoted))
	s.run(50 * milli)
	if a := s.results[id]; a.Members.GetRejectReason() != "" || a.Members.GetConverged() {
		t.Errorf("a fourth voter: %+v", a)
	}
}

// A SetMembers request based on an old configuration has no effect. Otherwise a delayed request could demote
// voters that the group now depends on.
func TestStaleSetMembers(t *testing.T) {
	s := newSim(t, 7, 4, 1, withSpare(1))
	n := s.waitLeader(1)
	late := raftgroup.Fingerprint(n.w.byShard[1].group.Log.Conf)
	m := s.move(1, 0, 4)
	m.until(moveSwap)
	n = s.waitLeader(1)
	target := slices.Clone(s.listed(1))
	for i := range target {
		target[i].Learner = target[i].Node != n.id
	}
	s.nextID++
	n.in.Calls = append(n.in.Calls, Call{ID: s.nextID, Shard: 1, SetMembers: membersRequest(target, late)})
	s.run(100 * milli)
	a := s.results[s.nextID]
	if m := a.Members; m == nil || m.Converged || m.RejectReason != "" || m.Configuration == late ||
		len(m.Members) != 4 {
		t.Errorf("unexpected result: %+v", a)
	}
	if c := n.w.byShard[1].group.Log.Conf; len(c.Voters) != 3 {
		t.Errorf("the group has %v", c)
	}
	id := s.setMembers(n, 1, target)
	s.run(100 * milli)
	if c := n.w.byShard[1].group.Log.Conf; len(c.Voters) != 1 {
		t.Errorf("request with the current fingerprint: %+v, configuration %v, want one voter", s.results[id], c)
	}
}

// Raft rejects a conf change by replacing it with an empty entry. The worker must count that and clear the
// pending change.
func TestSilentRejection(t *testing.T) {
	s := newSim(t, 8, 4, 1, withSpare(1))
	s.waitLeader(1)
	m := s.move(1, 0, 4)
	m.until(moveSwap)
	n := s.waitLeader(1)
	r := n.w.byShard[1]
	target := raftgroup.NextConfChange(r.group.Log.Conf, s.listed(1)[:3])
	for range 2 {
		if !r.leader.raft.ProposeConfChange(target) {
			t.Fatal("dropped")
		}
	}
	s.run(100 * milli)
	if c := n.w.counters; c.MembersRejected != 1 || r.leader.raft.ConfChangePending() {
		t.Fatalf("%+v, moving %v", c, r.leader.raft.ConfChangePending())
	}
	m.step = moveLearner
	m.finish()
	s.client(1, 60_000).mustAcquire(s.nameIn(1, 1))
	s.checkReplicas()
}

// A voter that missed its own removal cannot disrupt the leader by campaigning. Its messages are dropped once
// the map no longer lists it.
func TestRemovedVoterCannotDisruptLeader(t *testing.T) {
	s := newSim(t, 9, 4, 1, withSpare(1))
	s.waitLeader(1)
	m := s.move(1, 0, 4)
	m.finish()
	lead := s.waitLeader(1)
	var out *simNode
	for _, p := range s.listed(1) {
		if p.Node != lead.id {
			out = s.nodes[p.Node-1]
		}
	}
	s.partition(out.id)
	p := s.on(1, out.id)
	var rest []Peer
	for _, x := range s.listed(1) {
		if x.Replica != p.Replica {
			x.Learner = false
			rest = append(rest, x)
		}
	}
	s.until(5*second, "the voter's removal", func() bool {
		id := s.setMembers(s.waitLeader(1), 1, rest)
		s.run(20 * milli)
		return s.results[id].Members.GetConverged()
	})
	lead = s.waitLeader(1)
	st, _ := lead.w.Status(1)
	s.heal()
	s.run(10 * second)
	if now, _ := lead.w.Status(1); now.Term != st.Term || !now.Ready {
		t.Fatalf("term %d became %d, ready %v", st.Term, now.Term, now.Ready)
	}
	if out.w.byShard[1] == nil {
		t.Fatal("the replica was destroyed although the map lists it")
	}
	s.relist(1, rest)
	s.until(5*second, "the replica's destruction", func() bool { return out.w.byShard[1] == nil })
	before := lead.w.counters.Misdirected
	r := lead.w.byShard[1]
	for _, typ := range []raftpb.MessageType{
		raftpb.MsgVote, raftpb.MsgAppResp, raftpb.MsgHeartbeat, raftpb.MsgTimeoutNow,
	} {
		lead.in.Messages = append(lead.in.Messages, RaftMessage{
			Shard: 1, Peer: out.id, Msg: &raftpb.Message{
				Type: typ.Enum(), From: new(p.Replica), To: new(r.group.ID), Term: new(r.group.Term + 5),
			},
		})
	}
	out.in.Messages = append(out.in.Messages, RaftMessage{
		Shard: 1, Peer: lead.id, Msg: &raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: new(r.group.ID), To: new(p.Replica), Term: new(r.group.Term),
			Index: new(uint64(20)), LogTerm: new(r.group.Term),
		},
	})
	dropped := out.w.counters.Misdirected
	s.run(100 * milli)
	if now, _ := lead.w.Status(1); now.Term != st.Term || lead.w.counters.Misdirected != before+4 ||
		out.w.counters.Misdirected != dropped+1 || out.w.byShard[1] != nil {
		t.Fatalf("late messages of a removed replica: term %d, then %d; dropped %d",
			st.Term, now.Term, lead.w.counters.Misdirected-before)
	}
}

// An uninitialized replica follows the leader's term but does not vote, also after a restart (W13).
func TestNoVoteWithoutState(t *testing.T) {
	s := newSim(t, 10, 4, 1, withSpare(1))
	s.snapshotOK = func(NodeID) bool { return false }
	lead := s.waitLeader(1)
	m := s.move(1, 0, 4)
	n := s.nodes[3]
	for end := s.now + 3*second; s.now < end; s.run(5 * milli) {
		m.act()
	}
	for range 2 {
		r := n.w.byShard[1]
		if r == nil || r.group.Initialized() || r.group.Term != lead.w.byShard[1].group.Term {
			t.Fatalf("unexpected result: %+v", r)
		}
		for _, typ := range []raftpb.MessageType{raftpb.MsgVote, raftpb.MsgPreVote} {
			n.in.Messages = append(n.in.Messages, RaftMessage{Shard: 1, Peer: 1,
				Msg: &raftpb.Message{Type: typ.Enum(), From: new(s.on(1, 1).Replica), To: new(r.group.ID),
					Term: new(r.group.Term + 1), Index: new(uint64(1000)), LogTerm: new(r.group.Term)}})
		}
		before := n.w.counters.Misdirected
		s.run(10 * milli)
		if n.w.counters.Misdirected != before+2 || n.disk[1].HardState.Vote != 0 {
			t.Fatalf("dropped %d vote requests, want 2", n.w.counters.Misdirected-before)
		}
		n.crash()
		n.start()
		s.run(500 * milli)
	}
	s.snapshotOK = nil
	m.finish()
	s.checkReplicas()
	s.checkMembers(1)
}

// Destroying a replica fails all its pending requests (W8), even for a leader, which the map should never
// drop.
func TestDestroyFailsPendingRequests(t *testing.T) {
	s := newSim(t, 11, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 60_000), s.client(1, 60_000)
	name := s.nameIn(1, 1)
	a.mustAcquire(name)
	waits := s.send(n, b.stream, 1, b.acquireReq(1, name, 60_000))
	s.run(20 * milli)
	s.partition(n.id)
	proposed := s.send(n, b.stream, 1, b.acquireReq(2, s.nameIn(1, 2), 0))
	s.run(milli)
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Shard: 1, TransferTo: n.id%3 + 1})
	s.run(milli)
	queued := s.send(n, b.stream, 1, b.acquireReq(3, s.nameIn(1, 3), 0))
	members := s.setMembers(n, 1, s.listed(1))
	s.run(milli)
	gone := slices.DeleteFunc(slices.Clone(s.listed(1)), func(p Peer) bool { return p.Node == n.id })
	s.relist(1, gone)
	s.until(200*milli, "the replica's destruction", func() bool { return n.w.byShard[1] == nil })
	for id, want := range map[uint64]string{
		waits: reason.OutcomeUnknown, proposed: reason.OutcomeUnknown, queued: reason.NotLeader,
	} {
		rs := s.responses[id]
		if len(rs) == 0 || rs[len(rs)-1].GetFailure().GetDetail().GetReason() != want {
			t.Errorf("request %d: %v, want %s", id, rs, want)
		}
	}
	if s.results[1].Err == nil || s.results[members].Err == nil {
		t.Errorf("transfer %v, members %v", s.results[1], s.results[members])
	}
	if len(n.w.timers) > 1 {
		t.Errorf("%d timers are left", len(n.w.timers))
	}
}

// One request replaces a voter, whose data is deleted as soon as the change is complete. After a full power
// loss, a quorum of the new voters must suffice.
func TestRestartWithoutRemovedVoter(t *testing.T) {
	for seed := range uint64(12) {
		s := newSim(t, seed, 4, 1, withSpare(1))
		m := s.move(1, s.waitLeader(1).id%3+1, 4)
		m.until(moveSwap)
		var target []Peer
		for _, p := range s.listed(1) {
			p.Learner = false
			if p.Replica != m.from.Replica {
				target = append(target, p)
			}
		}
		s.until(10*second, "the conf change completes", func() bool {
			n := s.waitLeader(1)
			id := s.setMembers(n, 1, target)
			s.run(milli)
			s.until(second, "a response", func() bool { _, ok := s.results[id]; return ok })
			if a := s.results[id]; a.Members.GetRejectReason() != "" && n.id == m.from.Node {
				n.in.Calls = append(n.in.Calls, Call{ID: 1 << 40, Shard: 1, TransferTo: 4})
			}
			return s.results[id].Members.GetConverged()
		})
		s.relist(1, target)
		old := s.nodes[m.from.Node-1]
		s.until(second, "the old replica's destruction", func() bool { return old.w.byShard[1] == nil })
		for _, n := range s.nodes {
			n.crash()
		}
		lost := s.nodes[target[seed%3].Node-1]
		for _, n := range s.nodes {
			if n != lost {
				n.start()
			}
		}
		s.waitLeader(1)
		s.client(1, 60_000).mustAcquire(s.nameIn(1, 1))
	}
}

// Members that the map no longer lists do not block further conf changes and can be removed.
func TestUnlistedMember(t *testing.T) {
	s := newSim(t, 7, 6, 1, withSpare(3))
	n := s.waitLeader(1)
	request := func(target []Peer) (a CallResult) {
		id := s.setMembers(n, 1, target)
		s.run(100 * milli)
		return s.results[id]
	}
	settle := func(target []Peer) {
		t.Helper()
		if a := request(target); a.Members.GetRejectReason() != "" || a.Err != nil {
			t.Fatalf("%v: %+v", target, a)
		}
		if a := request(target); !a.Members.GetConverged() {
			t.Fatalf("%v: %+v", target, a)
		}
	}
	voters := s.listed(1)
	for node := NodeID(4); node <= 6; node++ {
		fresh := Peer{Replica: 90 + uint64(node), Node: node, Learner: true}
		s.relist(1, append(slices.Clone(voters), fresh))
		s.run(100 * milli)
		var target []Peer
		for _, m := range request(nil).Members.GetMembers() {
			target = append(target, Peer{Replica: m.Replica, Node: NodeID(m.Node), Learner: !m.Voter})
		}
		settle(append(target, fresh))
	}
	settle(s.listed(1))
}
