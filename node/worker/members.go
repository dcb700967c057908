package worker

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// A group's members are what its log says: replica.log.conf is the configuration
// that has applied here, and nothing counts by another one. The leader changes it
// one change at a time. Where voters change, the group passes through a joint
// configuration, in which both sets of voters must agree, and raft itself
// proposes to leave it as soon as it has applied.

// promoteLag is how many entries a learner may be behind to become a voter.
const promoteLag = 128

// initialised: the replica has a state. Before that it has no log, no members
// and no vote (W13).
func (r *replica) initialised() bool { return r.log.base.Index != 0 }

// voter: the replica is a voter, and stays one when a joint configuration ends.
func (r *replica) voter(id uint64) bool { return slices.Contains(r.log.conf.Voters, id) }

// votes: the replica counts as a voter now.
func (r *replica) votes(id uint64) bool {
	return r.voter(id) || slices.Contains(r.log.conf.VotersOutgoing, id)
}

func (r *replica) joint() bool { return len(r.log.conf.VotersOutgoing) > 0 }

// membersMoving: a change is under way.
func (r *replica) membersMoving() bool { return r.changing != 0 || r.joint() }

// outgoing: this leader leaves its office with the joint configuration. Until
// then it adds nothing to its log: a log longer than those of its possible
// successors would keep it from voting for them, and they may need that.
func (r *replica) outgoing() bool { return r.joint() && !r.voter(r.id) }

// hasAll tells whether all members of b are in a.
func hasAll(a, b *raftpb.ConfState) bool {
	for _, ids := range [][]uint64{b.Voters, b.VotersOutgoing, b.Learners, b.LearnersNext} {
		for _, id := range ids {
			if !slices.Contains(a.GetVoters(), id) && !slices.Contains(a.GetLearners(), id) && !slices.Contains(a.GetVotersOutgoing(), id) {
				return false
			}
		}
	}
	return true
}

// countLeave counts the entry by which raft leaves a joint configuration, if
// that is the one too many (W2).
func (r *replica) countLeave(es []*raftpb.Entry) {
	if e := es[len(es)-1]; e.GetType() == raftpb.EntryConfChangeV2 && len(e.GetData()) == 0 {
		r.proposed++
		r.changing = r.proposed
	}
}

// changeApplied ends a change that this leader proposed. Raft rejects one by
// putting an empty entry in its place, and tells nobody.
func (r *replica) changeApplied(e *raftpb.Entry) {
	if r.changing == 0 || e.GetIndex() < r.changing {
		return
	}
	if r.state != raft.StateLeader {
		return // the end of the office, which is about to come, forgets it
	}
	if e.GetType() == raftpb.EntryNormal {
		r.w.counters.MembersRejected++
		r.w.log(levelWarn, r, "raft rejected a change of members; it has to be asked for again", "index", e.GetIndex())
	} else {
		r.w.counters.MembersChanged++
	}
	r.changing = 0
}

// membersChanged: a new configuration has applied. That it was committed is
// stored now: on a quiet shard no entry would take it along for long.
func (r *replica) membersChanged() {
	r.submit(logstore.Append{Shard: r.shard, Replica: r.id, HardState: new(r.log.hard), NeedSync: true})
	if !r.leading {
		return
	}
	c := r.log.conf
	r.w.log(levelInfo, r, "members changed", "voters", c.Voters, "learners", c.Learners, "leaving", c.VotersOutgoing)
	if r.votes(r.id) {
		return
	}
	// Raft ends the office of a leader that is no voter any more. The voter with
	// the longest log is asked to campaign, which spares the election timeout.
	var best uint64
	for _, id := range c.Voters {
		f := r.news[id]
		if f == nil || r.w.now-f.heard > r.w.electionTimeout() {
			continue
		}
		if best == 0 || f.acked > r.news[best].acked {
			best = id
		}
	}
	if best != 0 {
		r.send(&raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), To: new(best), From: new(r.id), Term: new(r.term)})
	}
}

// leaveJoint proposes to leave a joint configuration where raft did not, because
// a leader transfer was in its way.
func (r *replica) leaveJoint() {
	if !r.leading || !r.ready || !r.joint() || r.changing != 0 || r.giveUp != 0 || r.applied() != r.proposed ||
		r.rn.BasicStatus().LeadTransferee != raft.None {
		return
	}
	r.proposeChange(&raftpb.ConfChangeV2{})
}

func (r *replica) proposeChange(cc *raftpb.ConfChangeV2) bool {
	if r.rn.ProposeConfChange(cc) != nil {
		return false // dropped for certain
	}
	r.proposed++
	r.changing = r.proposed
	r.w.mark(r)
	return true
}

// setMembers takes a wish in. It waits for a confirmation like a read does: a
// leader that was deposed would answer with members that are none any more.
func (w *Worker) setMembers(q *SetMembers) {
	r := w.byShard[q.Shard]
	switch {
	case r == nil:
		w.out.MembersSet = append(w.out.MembersSet, MembersSet{ID: q.ID, Err: ErrNotLeader})
	case !r.leading:
		r.membersNotLed(q, ErrNotLeader)
	case r.reads.size() >= w.cfg.Limits.Reads:
		r.membersNotLed(q, ErrOverloaded)
	default:
		r.reads.next, r.reads.prompt = append(r.reads.next, readItem{members: new(*q)}), true
		w.mark(r)
	}
}

func (r *replica) membersNotLed(q *SetMembers, err error) {
	lead := r.node(r.lead)
	if lead == r.w.cfg.Node && !r.leading {
		lead = 0
	}
	r.w.out.MembersSet = append(r.w.out.MembersSet, MembersSet{ID: q.ID, Err: err, Leader: lead, Term: r.term})
}

// changeMembers proposes what leads to the wish and answers with what is.
func (r *replica) changeMembers(q *SetMembers) {
	a := MembersSet{ID: q.ID, Leader: r.w.cfg.Node, Term: r.term, Members: r.members(), Joint: r.joint(), Configuration: configuration(r.log.conf)}
	if !r.membersMoving() {
		cc := changeTo(r.log.conf, q.Members)
		if a.Settled = len(cc.Changes) == 0; !a.Settled && q.Configuration == a.Configuration {
			if a.Rejected = r.rejectMembers(q.Members, a.Members); a.Rejected == "" && !r.proposeChange(cc) {
				a.Rejected = "this leader is about to lose its office"
			}
		}
	}
	r.w.out.MembersSet = append(r.w.out.MembersSet, a)
}

// configuration stands for who votes and who learns.
func configuration(c *raftpb.ConfState) uint64 {
	var b []byte
	for _, ids := range [][]uint64{c.Voters, c.VotersOutgoing, c.Learners, c.LearnersNext} {
		b = binary.AppendUvarint(b, uint64(len(ids)))
		for _, id := range slices.Sorted(slices.Values(ids)) {
			b = binary.AppendUvarint(b, id)
		}
	}
	return xxhash.Sum64(b)
}

// changeTo returns the change that leads from a configuration, which is not
// joint, to the members wished for, or towards them; without Changes if it is
// there. A voter that is to go becomes a learner first. Once that one is removed, a
// majority knows for good that it has no vote, and its data can go: if all restart
// with a joint configuration that still counts it, they may need it for ever.
func changeTo(c *raftpb.ConfState, wish []Peer) *raftpb.ConfChangeV2 {
	cc := &raftpb.ConfChangeV2{Transition: raftpb.ConfChangeTransitionAuto.Enum()}
	add := func(t raftpb.ConfChangeType, id uint64, voters bool) {
		cc.Changes = append(cc.Changes, &raftpb.ConfChangeSingle{Type: t.Enum(), NodeId: new(id)})
		if voters {
			cc.Transition = raftpb.ConfChangeTransitionJointImplicit.Enum()
		}
	}
	for _, p := range wish {
		switch was := slices.Contains(c.Voters, p.Replica); {
		case !p.Learner && !was:
			add(raftpb.ConfChangeAddNode, p.Replica, true)
		case p.Learner && !slices.Contains(c.Learners, p.Replica):
			add(raftpb.ConfChangeAddLearnerNode, p.Replica, was)
		}
	}
	wished := func(id uint64) bool { return slices.ContainsFunc(wish, func(p Peer) bool { return p.Replica == id }) }
	for _, id := range c.Voters {
		if !wished(id) {
			add(raftpb.ConfChangeAddLearnerNode, id, true)
		}
	}
	for _, id := range c.Learners {
		if !wished(id) {
			add(raftpb.ConfChangeRemoveNode, id, false)
		}
	}
	return cc
}

// rejectMembers says why a change to the wish must not be proposed now; empty
// if it may.
func (r *replica) rejectMembers(wish []Peer, now []Member) string {
	if r.move.phase != moveNone || r.giveUp != 0 {
		return "the leadership is being handed over"
	}
	var voters, added, up int
	for i, p := range wish {
		m := Member{}
		if k := slices.IndexFunc(now, func(m Member) bool { return m.Replica == p.Replica }); k >= 0 {
			m = now[k]
		}
		switch {
		case p.Replica == 0 || slices.ContainsFunc(wish[:i], func(o Peer) bool { return o.Replica == p.Replica || o.Node == p.Node && p.Node != 0 }):
			return fmt.Sprintf("members must have different ids and nodes; replica %d on node %d has not", p.Replica, p.Node)
		case r.node(p.Replica) == 0 && m.Replica == 0:
			// A member may be unlisted: a wish that came late brings back what the map has
			// dropped since. It is in nobody's way until a later one removes it.
			return fmt.Sprintf("the placement map at the leader does not list replica %d (yet)", p.Replica)
		case r.node(p.Replica) != p.Node && r.node(p.Replica) != 0:
			return fmt.Sprintf("replica %d is on node %d, not %d", p.Replica, r.node(p.Replica), p.Node)
		case p.Learner:
			continue
		}
		voters++
		if p.Replica == r.id || m.Active {
			up++
		}
		if m.Voter {
			continue
		}
		added++
		switch {
		case !m.Learner:
			return fmt.Sprintf("replica %d must be a learner before it becomes a voter", p.Replica)
		case !m.Replicating || !m.Active || m.Lag > promoteLag:
			return fmt.Sprintf("replica %d has not caught up: %d entries behind, %d are allowed", p.Replica, m.Lag, promoteLag)
		}
	}
	removed := len(r.log.conf.Voters) - (voters - added)
	switch {
	case voters == 0:
		return "there must be a voter"
	case !slices.ContainsFunc(wish, func(p Peer) bool { return p.Replica == r.id && !p.Learner }):
		return fmt.Sprintf("replica %d leads and must stay a voter: transfer the leadership first", r.id)
	case added+removed > 2:
		return fmt.Sprintf("at most two voters may change at a time, not %d that come and %d that go", added, removed)
	case up <= voters/2:
		return fmt.Sprintf("only %d of the %d voters would be up", up, voters)
	}
	return ""
}

// members lists the group as this leader sees it, in order of replica id.
func (r *replica) members() []Member {
	c := r.log.conf
	ids := slices.Concat(c.Voters, c.VotersOutgoing, c.Learners)
	slices.Sort(ids)
	ids = slices.Compact(ids)
	out := make([]Member, len(ids))
	for i, id := range ids {
		out[i] = Member{Peer: Peer{Replica: id, Node: r.node(id), Learner: !r.voter(id) && (slices.Contains(c.Learners, id) || slices.Contains(c.LearnersNext, id))},
			Voter: r.votes(id)}
	}
	last := r.log.last()
	r.rn.WithProgress(func(id uint64, _ raft.ProgressType, p trackerProgress) {
		i, ok := slices.BinarySearch(ids, id)
		if !ok {
			return
		}
		m := &out[i]
		m.Match, m.Replicating = p.Match, p.State == stateReplicate
		if id == r.id {
			m.Match, m.Replicating, m.Active = last, true, true
		} else if f := r.news[id]; f != nil {
			m.Active = r.w.now-f.heard <= r.w.electionTimeout()
		}
		m.Lag = last - min(m.Match, last)
		m.NeedsSnapshot = p.State == tracker.StateSnapshot || m.Match < r.log.dummyIndex
	})
	return out
}
