package raftgroup

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"
)

// Membership is defined by Log.Conf, the applied configuration. The leader proposes one conf change at a
// time. A change of voters passes through a joint configuration, which raft leaves automatically once it has
// applied.

// maxPromotionLag is the number of entries by which a learner may lag and still be promoted.
const maxPromotionLag = 128

// Member is the leader's view of a replica. In a joint configuration, a voter that is being demoted has both
// Voter and Learner set.
type Member struct {
	Peer
	Voter bool
	// Replicating corresponds to raft's StateReplicate.
	Replicating bool
	// Active is set if the replica responded within an election timeout.
	Active bool
	// Match is the replica's match index, and Lag its distance from the leader's last index.
	Match, Lag uint64
}

// CaughtUp reports whether the member is healthy and current enough to become a voter or the leader.
func (m Member) CaughtUp() bool { return m.Replicating && m.Active && m.Lag <= maxPromotionLag }

// IsIncomingVoter reports whether a replica is a voter and remains one after any joint configuration.
func (g *Group) IsIncomingVoter(id uint64) bool { return slices.Contains(g.Log.Conf.Voters, id) }

// IsVoter reports whether a replica is an incoming or outgoing voter.
func (g *Group) IsVoter(id uint64) bool {
	return g.IsIncomingVoter(id) || slices.Contains(g.Log.Conf.VotersOutgoing, id)
}

// Joint reports whether the applied configuration is joint.
func (g *Group) Joint() bool { return len(g.Log.Conf.VotersOutgoing) > 0 }

// MatchesPeers reports whether the applied configuration has exactly the replicas and roles of Peers.
func (g *Group) MatchesPeers() bool {
	c := g.Log.Conf
	return len(g.Peers) == len(c.Voters)+len(c.Learners) && !slices.ContainsFunc(g.Peers, func(p Peer) bool {
		return p.Learner != slices.Contains(c.Learners, p.Replica) || p.Learner == slices.Contains(c.Voters, p.Replica)
	})
}

// ApplyConfChange applies a committed conf change entry. It fails if the entry cannot be decoded.
func (g *Group) ApplyConfChange(e *raftpb.Entry) error {
	var cc interface {
		raftpb.ConfChangeI
		proto.Message
	} = new(raftpb.ConfChangeV2)
	if e.GetType() == raftpb.EntryConfChange {
		cc = new(raftpb.ConfChange)
	}

	if err := proto.Unmarshal(e.GetData(), cc); err != nil {
		return err
	}

	g.Log.Conf = g.Raft.ApplyConfChange(cc)
	// Persist the commit index now: an idle group might not write again for a long time.
	g.Submit(logstore.Append{HardState: new(g.Log.Hard), NeedSync: true})
	if c := g.Log.Conf; g.leader != nil {
		g.host.Log(LevelInfo, "members changed", "voters", c.Voters, "learners", c.Learners,
			"outgoing_voters", c.VotersOutgoing)
		if !g.IsVoter(g.ID) {
			g.leader.nominateSuccessor()
		}

	}

	return nil
}

// ConfChangePending reports whether a conf change is in flight or the configuration is joint.
func (l *Leader) ConfChangePending() bool { return l.pendingConf != 0 || l.g.Joint() }

// Outgoing reports whether the leader loses its vote when the joint configuration ends. It must then stop
// proposing: with a longer log than its possible successors it would deny them a vote that they may need.
func (l *Leader) Outgoing() bool { return l.g.Joint() && !l.g.IsIncomingVoter(l.g.ID) }

// ProposeConfChange proposes cc. It returns false if raft dropped the proposal.
func (l *Leader) ProposeConfChange(cc *raftpb.ConfChangeV2) bool {
	if l.g.Raft.ProposeConfChange(cc) != nil {
		return false
	}

	l.LastIndex++
	l.pendingConf = l.LastIndex
	l.g.host.Wake()
	return true
}

// ResolveConfChange must be called for every applied index. It reports whether the entry completes this
// leader's pending conf change. If that entry is a normal one, raft has silently rejected the change.
func (l *Leader) ResolveConfChange(index uint64) bool {
	if l.pendingConf == 0 || index < l.pendingConf || l.g.State != raft.StateLeader {
		return false
	}

	l.pendingConf = 0
	return true
}

// MaybeLeaveJoint proposes to leave a joint configuration if raft's automatic proposal was dropped, which
// happens during a leadership transfer.
func (l *Leader) MaybeLeaveJoint(applied uint64) {
	if l.g.Joint() && l.pendingConf == 0 && !l.resigned && applied == l.LastIndex && !l.Transferring() {
		l.ProposeConfChange(&raftpb.ConfChangeV2{})
	}

}

// Fingerprint returns a hash of a configuration's members and roles.
func Fingerprint(c *raftpb.ConfState) uint64 {
	var b []byte
	for _, ids := range [][]uint64{c.Voters, c.VotersOutgoing, c.Learners, c.LearnersNext} {
		b = binary.AppendUvarint(b, uint64(len(ids)))
		for _, id := range slices.Sorted(slices.Values(ids)) {
			b = binary.AppendUvarint(b, id)
		}
	}
	return xxhash.Sum64(b)
}

// NextConfChange returns the next change from the non-joint configuration c towards the target members. It
// has no Changes if c equals the target.
//
// A voter is demoted before it is removed. By the time of the removal a quorum has durably recorded the
// demotion, so the replica's data can be deleted. Otherwise the group could restart in a joint configuration
// that needs the deleted replica's vote.
func NextConfChange(c *raftpb.ConfState, target []Peer) *raftpb.ConfChangeV2 {
	cc := &raftpb.ConfChangeV2{Transition: raftpb.ConfChangeTransitionAuto.Enum()}
	add := func(t raftpb.ConfChangeType, id uint64, joint bool) {
		cc.Changes = append(cc.Changes, &raftpb.ConfChangeSingle{Type: t.Enum(), NodeId: new(id)})
		if joint {
			cc.Transition = raftpb.ConfChangeTransitionJointImplicit.Enum()
		}
	}
	for _, p := range target {
		switch isVoter := slices.Contains(c.Voters, p.Replica); {
		case !p.Learner && !isVoter:
			add(raftpb.ConfChangeAddNode, p.Replica, true)
		case p.Learner && !slices.Contains(c.Learners, p.Replica):
			add(raftpb.ConfChangeAddLearnerNode, p.Replica, isVoter)
		}
	}
	inTarget := func(id uint64) bool {
		return slices.ContainsFunc(target, func(p Peer) bool { return p.Replica == id })
	}
	for _, id := range c.Voters {
		if !inTarget(id) {
			add(raftpb.ConfChangeAddLearnerNode, id, true)
		}
	}
	for _, id := range c.Learners {
		if !inTarget(id) {
			add(raftpb.ConfChangeRemoveNode, id, false)
		}
	}
	return cc
}

// CheckMembers returns the reason why a change to the target members is invalid or unsafe now, or "" if it
// may be proposed.
func (l *Leader) CheckMembers(target []Peer) string {
	current := l.Members()
	var voters, added, up int
	for i, p := range target {
		m := Member{}
		if k := slices.IndexFunc(current, func(m Member) bool { return m.Replica == p.Replica }); k >= 0 {
			m = current[k]
		}
		switch {
		case p.Replica == 0 || slices.ContainsFunc(target[:i], func(o Peer) bool {
			return o.Replica == p.Replica || o.Node == p.Node && p.Node != 0
		}):
			return fmt.Sprintf("members must have different ids and nodes; replica %d on node %d is invalid or "+
				"a duplicate", p.Replica, p.Node)
		case l.g.node(p.Replica) == 0 && m.Replica == 0:
			// Only new members must be in the placement map. A delayed request can re-add a replica that the map has
			// dropped, and that replica must not block later changes.
			return fmt.Sprintf("the leader is waiting for a placement map that lists replica %d", p.Replica)
		case l.g.node(p.Replica) != p.Node && l.g.node(p.Replica) != 0:
			return fmt.Sprintf("replica %d is on node %d, not %d", p.Replica, l.g.node(p.Replica), p.Node)
		case p.Learner:
			continue
		}
		voters++
		if p.Replica == l.g.ID || m.Active {
			up++
		}
		if m.Voter {
			continue
		}
		added++
		switch {
		case !m.Learner:
			return fmt.Sprintf("replica %d must be a learner before it becomes a voter", p.Replica)
		case !m.CaughtUp():
			return fmt.Sprintf("replica %d has not caught up: %d entries behind, %d are allowed",
				p.Replica, m.Lag, maxPromotionLag)
		}
	}
	removed := len(l.g.Log.Conf.Voters) - (voters - added)
	switch {
	case voters == 0:
		return "there must be a voter"
	case !slices.ContainsFunc(target, func(p Peer) bool { return p.Replica == l.g.ID && !p.Learner }):
		return fmt.Sprintf("replica %d is the leader and must stay a voter: transfer the leadership first", l.g.ID)
	case added+removed > 2:
		return fmt.Sprintf("at most two voters may change at a time; the request adds %d and removes %d",
			added, removed)
	case up <= voters/2:
		return fmt.Sprintf("only %d of the %d voters would be up", up, voters)
	}
	return ""
}

// Members returns the leader's view of all members, ordered by replica ID.
func (l *Leader) Members() []Member {
	g, c := l.g, l.g.Log.Conf
	ids := slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Voters, c.VotersOutgoing, c.Learners))))
	out := make([]Member, len(ids))
	for i, id := range ids {
		learner := !g.IsIncomingVoter(id) && (slices.Contains(c.Learners, id) || slices.Contains(c.LearnersNext, id))
		out[i] = Member{Peer: Peer{Replica: id, Node: g.node(id), Learner: learner}, Voter: g.IsVoter(id)}
	}

	last := g.Log.Last()
	g.Raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		i, ok := slices.BinarySearch(ids, id)
		if !ok {
			return
		}

		m := &out[i]
		m.Match, m.Replicating = p.Match, p.State == tracker.StateReplicate
		// A conf change can wait for a response that is also recent by the clock.
		m.Active = l.active(id) && l.g.host.Now()-l.followers[id].lastResponse <= l.g.ElectionTimeout()
		if id == g.ID {
			m.Match, m.Replicating, m.Active = last, true, true
		}

		m.Lag = last - min(m.Match, last)
	})
	return out
}
