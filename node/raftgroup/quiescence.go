package raftgroup

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Beat is a quiescent leader's heartbeat for one follower. The host sends the beats of all its groups in numbered
// rounds, and returns those that the followers accept.
type Beat struct {
	Shard shard.ID
	// From is the leader's replica ID, and To the follower's.
	From, To uint64
	Term     uint64
	// Commit is the leader's last index, or 0 if the follower lacks entries.
	Commit uint64
}

// Heartbeat returns the raft message that b stands for.
func (b Beat) Heartbeat() *raftpb.Message {
	m := &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: &b.From, To: &b.To, Term: &b.Term, Commit: &b.Commit}
	if b.Commit != 0 {
		m.LogTerm = &b.Term // for Log.Verify; a leader's log ends in its own term
	}
	return m
}

// Quiescence stops raft's clock while a group is idle, and replaces raft's heartbeats with beats. Every input that can
// change raft's term wakes the group first (W23). See docs/internals/quiescence.md.
type Quiescence struct {
	g      *Group
	active bool
	term   uint64 // raft's term while active
	// silent counts the ticks since a follower's last beat, or since a quorum last accepted a leader's.
	silent int
	// accepted is the beat that made a follower quiescent.
	accepted Beat

	// The remaining fields are a leader's.
	lastIndex uint64 // at the previous call of Lead
	members   []quiescentMember
	// sent is the latest round, and confirmed the latest that a quorum has accepted.
	sent, confirmed uint64
}

// quiescentMember is a quiescent leader's record of another member.
type quiescentMember struct {
	replica uint64
	voter   bool
	// current is nil unless the member has the whole log.
	current *follower
	round   uint64 // latest accepted
}

// Active reports whether the member is quiescent.
func (q *Quiescence) Active() bool { return q.active }

// TimedOut reports whether the member is quiescent although it has had no contact for an election timeout.
func (q *Quiescence) TimedOut() bool { return q.active && q.silent >= q.g.cfg.ElectionTick }

// Wake ends quiescence, without advancing raft's clock.
func (q *Quiescence) Wake() { q.wake(0) }

// wake ends quiescence and passes the ticks since the last contact to raft, up to maxTicks.
func (q *Quiescence) wake(maxTicks int) {
	if !q.active {
		return
	}
	g := q.g
	if term := g.Raft.BasicStatus().GetTerm(); term != q.term {
		panic(fmt.Sprintf("raftgroup: shard %d: term changed from %d to %d while quiescent", g.shard, q.term, term))
	}
	q.active = false
	for range min(q.silent, maxTicks) {
		g.Raft.Tick()
	}
	g.host.Wake()
}

func (q *Quiescence) tick(b *Budget) {
	g := q.g
	q.silent++
	switch {
	case !q.TimedOut():
	case g.leader != nil:
		// A leader does not wait for the budget, because its beats would keep the followers from replacing it.
		for _, m := range q.members {
			if m.current != nil {
				m.current.lastReadHeartbeat = g.host.Now() // suppresses the heartbeats of the missed ticks
			}
		}
		q.wake(g.cfg.ElectionTick)
	case b.Wakes > 0:
		b.Wakes--
		q.wake(g.cfg.ElectionTick) // raft's jitter then spreads the campaigns over another election timeout
	}
}

// beforeStep wakes the member, unless it is a leader on which m can have no effect that needs raft's clock.
func (q *Quiescence) beforeStep(m *raftpb.Message) {
	if !q.active {
		return
	}
	switch t, leads := m.GetType(), q.g.leader != nil; {
	case t == raftpb.MsgPreVote && leads:
	case (t == raftpb.MsgAppResp || t == raftpb.MsgHeartbeatResp) && leads && m.GetTerm() == q.term &&
		!m.GetReject() && q.currentMember(m.GetFrom()) != nil:
	case leads || m.GetTerm() == q.term && m.GetFrom() == q.accepted.From:
		q.Wake()
	default:
		q.wake(q.g.cfg.ElectionTick) // raft ignores candidates until the leader has been silent for that long
	}
}

// Follow makes a follower quiescent, and reports whether it accepts b. The host must just have passed b.Heartbeat to
// [Group.Step].
func (q *Quiescence) Follow(b Beat) bool {
	g := q.g
	if b.Commit == 0 || g.leader != nil {
		return false
	}
	if s := g.Raft.BasicStatus(); s.GetTerm() != b.Term || s.Lead != b.From {
		return false
	}
	q.active, q.term, q.silent, q.accepted, g.early = true, b.Term, 0, b, earlyCampaign{}
	return true
}

// Repeat accepts a beat from a node without calling raft, if it is the one that made this follower quiescent.
func (q *Quiescence) Repeat(from NodeID, b Beat) bool {
	if !q.active || q.accepted != b || q.g.node(b.From) != from {
		return false
	}
	q.silent = 0
	return true
}

// Lead makes a leader quiescent if its log and members allow it. Call it at the start of every round while the leader
// is awake. idle states that the host has applied the whole log and has no other use for raft.
func (q *Quiescence) Lead(idle bool) {
	g, l := q.g, q.g.leader
	previous := q.lastIndex
	q.lastIndex = l.LastIndex
	if !idle || previous != l.LastIndex || l.ConfChangePending() {
		return
	}
	s := g.Raft.BasicStatus()
	if s.RaftState != raft.StateLeader || s.LeadTransferee != raft.None || !q.listMembers() {
		return
	}
	now := g.host.Now()
	contact := Time(q.quorum(uint64(now), func(m *quiescentMember) uint64 { return uint64(m.current.lastResponse) }))
	if contact != 0 && now-contact <= g.ElectionTimeout()/2 {
		q.active, q.term, q.accepted, q.confirmed = true, s.GetTerm(), Beat{}, 0
		q.silent = int((now - contact) / g.cfg.Tick)
	}
}

// listMembers fills q.members. It returns false if a member that responds still needs entries.
func (q *Quiescence) listMembers() (settled bool) {
	g, l := q.g, q.g.leader
	q.members, settled = q.members[:0], true
	g.Raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id == g.ID {
			return
		}
		m := quiescentMember{replica: id, voter: g.IsVoter(id)}
		if p.Match == l.LastIndex && p.State == tracker.StateReplicate {
			m.current = l.followers[id]
		} else if l.active(id) {
			settled = false
		}
		q.members = append(q.members, m)
	})
	return settled
}

// currentMember returns the record of a member that has the whole log, or nil.
func (q *Quiescence) currentMember(replica uint64) *quiescentMember {
	for i := range q.members {
		if m := &q.members[i]; m.replica == replica && m.current != nil {
			return m
		}
	}
	return nil
}

// quorum returns the largest value that a majority of the voters has reached. own is the leader's value. A voter that
// lacks entries has the value 0.
func (q *Quiescence) quorum(own uint64, value func(*quiescentMember) uint64) uint64 {
	values := append(make([]uint64, 0, 8), own)
	for i := range q.members {
		switch m := &q.members[i]; {
		case !m.voter:
		case m.current == nil:
			values = append(values, 0)
		default:
			values = append(values, value(m))
		}
	}
	slices.Sort(values)
	return values[(len(values)-1)/2]
}

// Send passes a quiescent leader's beats for a new round to the callback. Rounds must be positive and increasing.
func (q *Quiescence) Send(round uint64, send func(NodeID, Beat)) {
	g := q.g
	for i := range q.members {
		b := Beat{Shard: g.shard, From: g.ID, To: q.members[i].replica, Term: g.Term}
		if q.members[i].current != nil {
			b.Commit = q.lastIndex
		}
		if node := g.node(b.To); node != 0 {
			send(node, b)
		}
	}
	q.sent = round
	q.tally() // the leader may be the only voter
}

// Accepted records that a node accepted this leader's beat in a round.
func (q *Quiescence) Accepted(from NodeID, round uint64, b Beat) {
	g := q.g
	if g.leader == nil || b.Term != q.term || b.From != g.ID || g.node(b.To) != from || round > q.sent {
		return
	}
	switch m := q.currentMember(b.To); {
	case m == nil:
	case q.active:
		m.round = max(m.round, round)
		m.current.responded(g)
		q.tally()
	case q.silent >= g.cfg.ElectionTick:
		// The leader has timed out, but a late response still counts for CheckQuorum. Without a context it confirms no
		// read.
		g.Step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: new(b.To), To: new(g.ID), Term: new(b.Term)})
		g.host.Wake()
	}
}

func (q *Quiescence) tally() {
	if round := q.quorum(q.sent, func(m *quiescentMember) uint64 { return m.round }); round > q.confirmed {
		q.confirmed, q.silent = round, 0
	}
}
