package worker

import (
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// listed returns a shard's replicas in the newest map.
func (s *sim) listed(id shard.ID) []Peer {
	i := slices.IndexFunc(s.placed.Shards, func(p PlacedShard) bool { return p.Shard == id })
	return s.placed.Shards[i].Replicas
}

// relist publishes a map generation with new replicas for a shard.
func (s *sim) relist(id shard.ID, replicas []Peer) {
	p := &Placement{Generation: s.placed.Generation + 1, Shards: slices.Clone(s.placed.Shards)}
	for i := range p.Shards {
		if p.Shards[i].Shard == id {
			p.Shards[i].Replicas = replicas
		}
	}
	s.placed = p
}

// on returns the replica that the map lists on a node.
func (s *sim) on(id shard.ID, n NodeID) Peer {
	for _, p := range s.listed(id) {
		if p.Node == n {
			return p
		}
	}
	s.t.Fatalf("no replica of shard %d on node %d", id, n)
	return Peer{}
}

// move adds a replica on one node and removes one from another, in the same steps as the placement driver.
// Either node may be 0 to skip that half.
type move struct {
	s        *sim
	id       shard.ID
	from, to Peer
	step     moveStep
	// stop is the step before which the move pauses, or 0.
	stop        moveStep
	requestID   uint64
	requestedAt Time
	rejected    string // why the leader last rejected the change
}

type moveStep int

const (
	moveList moveStep = iota
	moveLearner
	moveSwap
	moveRemove
	moveDone
)

func (s *sim) move(id shard.ID, from, to NodeID) *move {
	m := &move{s: s, id: id}
	if from != 0 {
		m.from = s.on(id, from)
	}
	if to != 0 {
		s.nextReplica++
		m.to = Peer{Replica: s.nextReplica, Node: to, Learner: true}
	}
	return m
}

// target returns the members to request in the current step.
func (m *move) target() []Peer {
	var w []Peer
	for _, p := range m.s.listed(m.id) {
		switch {
		case p.Replica == m.to.Replica:
			p.Learner = m.step < moveSwap
		case p.Replica == m.from.Replica && m.step == moveRemove:
			continue
		case p.Replica == m.from.Replica:
			p.Learner = p.Learner || m.step == moveSwap
		}
		w = append(w, p)
	}
	return w
}

// act advances the move and reports whether it is complete or paused.
func (m *move) act() bool {
	s := m.s
	if m.step == moveDone || m.stop != 0 && m.step == m.stop {
		return true
	}
	if m.step == moveList {
		if m.to.Replica != 0 {
			s.relist(m.id, append(slices.Clone(s.listed(m.id)), m.to))
		}
		m.step = moveLearner
	}
	if a, ok := s.results[m.requestID]; ok && m.requestID != 0 {
		m.requestID = 0
		m.handleResponse(a.Members)
	}
	if m.requestID != 0 && s.now-m.requestedAt < 2*second || s.now-m.requestedAt < 20*milli {
		return false
	}
	if n := s.leader(m.id); n != nil {
		m.requestID, m.requestedAt = s.setMembers(n, m.id, m.target()), s.now
	}
	return false
}

func (s *sim) setMembers(n *simNode, id shard.ID, target []Peer) uint64 {
	s.nextID++
	var configuration uint64
	if r := n.w.byShard[id]; r != nil {
		configuration = raftgroup.Fingerprint(r.group.Log.Conf)
	}
	n.in.Calls = append(n.in.Calls, Call{ID: s.nextID, Shard: id, SetMembers: membersRequest(target, configuration)})
	return s.nextID
}

func membersRequest(target []Peer, configuration uint64) *nodev1.SetMembersRequest {
	q := &nodev1.SetMembersRequest{Configuration: configuration}
	for _, p := range target {
		q.Members = append(q.Members, &placementv1.Replica{Id: p.Replica, Node: uint64(p.Node), Learner: p.Learner})
	}
	return q
}

func (m *move) handleResponse(a *nodev1.SetMembersResponse) {
	s := m.s
	if a == nil {
		return
	}
	m.rejected = a.RejectReason
	if !a.Converged {
		if a.RejectReason != "" && NodeID(a.LeaderNode) == m.from.Node && !a.Joint {
			for _, p := range a.Members { // the leader must transfer leadership before its removal
				if n := s.nodes[a.LeaderNode-1]; p.Voter && p.Node != a.LeaderNode && n.up {
					s.nextID++
					n.in.Calls = append(n.in.Calls, Call{ID: s.nextID, Shard: m.id, TransferTo: NodeID(p.Node)})
					if s.rng.IntN(2) == 0 {
						break
					}
				}
			}
		}
		return
	}
	switch m.step {
	case moveLearner:
		i := slices.IndexFunc(a.Members, func(x *nodev1.MemberStatus) bool { return x.Replica == m.to.Replica })
		if m.to.Replica != 0 && !caughtUp(a.Members[i]) {
			return
		}
	case moveSwap:
		s.relist(m.id, m.target())
	case moveRemove:
		s.relist(m.id, m.target())
	}
	m.step++
	if m.step == moveRemove && m.from.Replica == 0 {
		m.step = moveDone
	}
}

func caughtUp(m *nodev1.MemberStatus) bool {
	return Member{Replicating: m.Replicating, Active: m.Active, Lag: m.LagEntries}.CaughtUp()
}

// finish runs the move to completion.
func (m *move) finish() {
	m.s.t.Helper()
	m.s.until(60*second, fmt.Sprintf("the move of shard %d from node %d to %d", m.id, m.from.Node, m.to.Node), m.act)
}

// until runs the move up to, but excluding, the given step.
func (m *move) until(step moveStep) {
	m.s.t.Helper()
	m.stop = step
	m.finish()
	m.stop = 0
}

// checkChanges checks that a replica that has stored a conf change has also stored the previous one as committed (W12).
func (n *simNode) checkChanges(d *logstore.ReplicaState) {
	var last uint64
	for _, e := range d.Entries {
		if e.GetType() == raftpb.EntryNormal {
			continue
		}
		if last > d.HardState.Commit {
			n.s.t.Fatalf("node %d shard %d stores a conf change at %d, but the previous one at %d is above the "+
				"stored commit index %d",
				n.id, d.Shard, e.GetIndex(), last, d.HardState.Commit)
		}
		last = e.GetIndex()
	}
}

// checkMembers checks that all replicas have applied the configuration in the map, before and after a full
// restart.
func (s *sim) checkMembers(id shard.ID) {
	s.t.Helper()
	var want []uint64
	for _, p := range s.listed(id) {
		if !p.Learner {
			want = append(want, p.Replica)
		}
	}
	slices.Sort(want)
	same := func() bool {
		for _, n := range s.nodes {
			r := n.w.byShard[id]
			listed := slices.ContainsFunc(s.listed(id), func(p Peer) bool { return p.Node == n.id })
			if listed != (r != nil) {
				return false
			}
			if r != nil && (!slices.Equal(r.group.Log.Conf.Voters, want) || r.group.Joint()) {
				return false
			}
		}
		return true
	}
	s.until(10*second, fmt.Sprintf("shard %d converges on the map's members", id), same)
	for _, n := range s.nodes {
		n.crash()
	}
	for _, n := range s.nodes {
		n.start()
	}
	s.until(10*second, fmt.Sprintf("shard %d converges on the map's members after a restart", id), same)
}
