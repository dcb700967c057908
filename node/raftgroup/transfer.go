package raftgroup

import (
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
// none. Successive values of attempt rotate among equally good voters.
func (l *Leader) BestTransferee(attempt int, filter func(Peer) bool) uint64 {
	var best []uint64
	var longest uint64
	for _, p := range l.g.Peers {
		switch match, _ := l.Progress(p.Replica); {
		case l.g.host.NodeDown(p.Node) || !filter(p) || !l.CanTransferTo(p.Replica):
		case match > longest:
			best, longest = append(best[:0], p.Replica), match
		case match == longest:
			best = append(best, p.Replica)
		}
	}
	if len(best) == 0 {
		return 0
	}
	return best[(int(l.g.shard)+attempt)%len(best)]
}

// Replaceable reports whether the voters that ActiveVoters counts form a majority.
func (l *Leader) Replaceable(filter func(Peer) bool) bool {
	return l.ActiveVoters(filter) > len(l.g.Log.Conf.Voters)/2
}

// ActiveVoters counts the other voters that are active, and that the filter accepts. Those that wait for a snapshot do
// not count: another leader would have to start it again.
func (l *Leader) ActiveVoters(filter func(Peer) bool) int {
	excluded := map[uint64]bool{l.g.ID: true}
	l.g.Raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if p.State == tracker.StateSnapshot {
			excluded[id] = true
		}
	})
	voters := 0
	for _, p := range l.g.Peers {
		if !excluded[p.Replica] && l.g.IsIncomingVoter(p.Replica) && l.active(p.Replica) && filter(p) {
			voters++
		}
	}
	return voters
}

// Transferring reports whether raft has a leadership transfer in progress.
func (l *Leader) Transferring() bool { return l.g.Raft.BasicStatus().LeadTransferee != raft.None }

// Resign gives up leadership without writing to the local disk. Call it on every tick. For one election timeout it
// attempts transfers to the replicas that successor returns, unless that is 0. Then the leader stops sending appends
// and heartbeats, so that the followers hold an election and CheckQuorum forces a step-down.
func (l *Leader) Resign(successor func(attempt int) uint64) {
	now := l.g.host.Now()
	if !l.Resigning() {
		l.resigningSince, l.resignAttempts = now, 0
	}
	if now-l.resigningSince > l.g.ElectionTimeout() {
		l.muted = true
	} else if to := successor(l.resignAttempts); to != 0 && !l.Transferring() {
		l.resignAttempts++
		l.g.Raft.TransferLeader(to)
		l.g.host.Wake()
	}
}

// Resigning reports whether Resign was called and not cancelled.
func (l *Leader) Resigning() bool { return l.resigningSince != 0 }

// CancelResign resumes normal operation after Resign. Otherwise it does nothing.
func (l *Leader) CancelResign() {
	if l.Resigning() {
		l.resigningSince, l.muted = 0, false
		l.g.host.Wake()
	}
}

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
