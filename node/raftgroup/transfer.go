package raftgroup

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Progress returns a replica's match index and whether it is in raft's StateReplicate.
func (l *Leader) Progress(replica uint64) (match uint64, replicating bool) {
	l.g.Raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id == replica {
			match, replicating = p.Match, p.State == tracker.StateReplicate
		}
	})
	return match, replicating
}

// CanTransferTo reports whether a replica is another voter that is active and replicating.
func (l *Leader) CanTransferTo(replica uint64) bool {
	_, replicating := l.Progress(replica)
	return replica != l.g.ID && l.g.IsIncomingVoter(replica) && replicating && l.active(replica)
}

// BestTransferee returns the reachable voter with the longest log among those that the filter accepts, or 0 if there is
// none. Successive values of attempt rotate among equally good voters. They start with the lowest node ID, so that the
// leaders of a node tend to stay together.
func (l *Leader) BestTransferee(attempt int, filter func(Peer) bool) uint64 {
	var best []Peer
	var longest uint64
	for _, p := range l.g.Peers {
		switch match, _ := l.Progress(p.Replica); {
		case l.g.host.NodeDown(p.Node) || !filter(p) || !l.CanTransferTo(p.Replica):
		case match > longest:
			best, longest = append(best[:0], p), match
		case match == longest:
			best = append(best, p)
		}
	}
	if len(best) == 0 {
		return 0
	}
	slices.SortFunc(best, func(a, b Peer) int { return cmp.Compare(a.Node, b.Node) })
	return best[attempt%len(best)].Replica
}

// Replaceable reports whether the other voters that are active, and that the filter accepts, form a majority. Those
// that wait for a snapshot do not count: another leader would have to start it again.
func (l *Leader) Replaceable(filter func(Peer) bool) bool {
	omitted := map[uint64]bool{l.g.ID: true}
	l.g.Raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if p.State == tracker.StateSnapshot {
			omitted[id] = true
		}
	})
	voters := 0
	for _, p := range l.g.Peers {
		if !omitted[p.Replica] && l.g.IsIncomingVoter(p.Replica) && l.active(p.Replica) && filter(p) {
			voters++
		}
	}
	return voters > len(l.g.Log.Conf.Voters)/2
}

// Transferring reports whether raft has a leadership transfer in progress.
func (l *Leader) Transferring() bool { return l.g.Raft.BasicStatus().LeadTransferee != raft.None }

// Resign gives up leadership without writing to the local disk. The leader sends no appends or heartbeats for the rest
// of its term, so that the followers hold an election and CheckQuorum forces a step-down.
func (l *Leader) Resign() {
	l.resigned = true
	l.g.Quiescence.Wake()
}

// Resigned reports whether Resign was called.
func (l *Leader) Resigned() bool { return l.resigned }

// nominateSuccessor makes the active voter with the longest log campaign. It saves an election timeout when
// raft steps down because the leader is no longer a voter.
func (l *Leader) nominateSuccessor() {
	var best uint64
	for _, id := range l.g.Log.Conf.Voters {
		if l.active(id) && (best == 0 || l.followers[id].ackedIndex > l.followers[best].ackedIndex) {
			best = id
		}
	}
	if best != 0 {
		l.g.Send(&raftpb.Message{
			Type: raftpb.MsgTimeoutNow.Enum(), To: new(best), From: new(l.g.ID), Term: new(l.g.Term),
		})
	}
}
