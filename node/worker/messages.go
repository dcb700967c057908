package worker

import (
	"encoding/binary"
	"fmt"

	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// message steps an inbound raft message, if it is one that a member of the
// shard's group may send to this replica. Anything else is dropped and
// counted: raft panics on some of what can't be.
func (w *Worker) message(m *RaftMessage) {
	r := w.byShard[m.Shard]
	if r == nil || m.Msg == nil || !r.sound(m) {
		w.counters.Misdirected++
		if m.SnapshotFile != "" {
			w.out.RemoveFiles = append(w.out.RemoveFiles, m.SnapshotFile)
		}
		return
	}
	if err := r.log.verify(m.Msg); err != nil {
		w.fatal(fmt.Errorf("%w: shard %d, led by node %d: %w", logstore.ErrCorrupt, r.shard, m.Peer, err))
		return
	}
	delete(w.down, m.Peer) // it speaks, so it is up again
	switch m.Msg.GetType() {
	case raftpb.MsgSnap:
		r.stepSnapshot(m)
	case raftpb.MsgVote, raftpb.MsgPreVote:
		if _, down := w.down[r.node(r.lead)]; down && !r.leading && r.lead != 0 {
			// A follower that heard from its leader just now ignores candidates; this
			// leader's connection broke.
			_ = r.rn.ForgetLeader()
		}
		r.step(m.Msg)
	case raftpb.MsgTimeoutNow:
		// Raft campaigns at once, or not at all while it has a change of membership
		// to apply.
		if !r.settle() {
			return
		}
		r.plannedTerm = max(r.plannedTerm, m.Msg.GetTerm()+1)
		r.step(m.Msg)
	case raftpb.MsgAppResp, raftpb.MsgHeartbeatResp:
		r.answered(m.Msg)
		r.step(m.Msg)
	default:
		r.step(m.Msg)
	}
	w.mark(r)
}

// sound checks what raft takes for granted.
func (r *replica) sound(rm *RaftMessage) bool {
	m := rm.Msg
	if m.GetTo() != r.id || m.GetFrom() == r.id || r.node(m.GetFrom()) != rm.Peer || rm.Peer == 0 || m.GetTerm() == 0 {
		return false
	}
	switch m.GetType() {
	case raftpb.MsgVote, raftpb.MsgPreVote:
		return r.initialised() // W13
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp, raftpb.MsgTimeoutNow, raftpb.MsgHeartbeat:
		return true
	case raftpb.MsgHeartbeatResp:
		return len(m.GetContext()) == 0 || m.GetTerm() < r.term || r.lastRead.covers(m)
	case raftpb.MsgAppResp:
		return m.GetReject() || m.GetTerm() < r.term || m.GetIndex() <= r.log.last()
	case raftpb.MsgSnap:
		md := m.GetSnapshot().GetMetadata()
		return md.GetIndex() > 0 && md.GetTerm() > 0 && md.GetTerm() <= m.GetTerm() && len(md.GetConfState().GetVoters()) > 0 &&
			rm.SnapshotFile != "" && rm.restoredAt() == md.GetIndex() && (rm.Restored != nil) == (r.m != nil)
	case raftpb.MsgApp:
		return soundAppend(m)
	}
	return false
}

// readPosition is the newest ReadIndex position sent in a heartbeat's context. Raft uses the position that followers
// echo as a slice bound without checking it.
type readPosition struct{ term, position uint64 }

func (p *readPosition) sent(heartbeat *raftpb.Message) {
	if c := heartbeat.GetContext(); len(c) == 8 {
		*p = readPosition{heartbeat.GetTerm(), binary.LittleEndian.Uint64(c)}
	}
}

func (p *readPosition) covers(response *raftpb.Message) bool {
	c := response.GetContext()
	return len(c) == 8 && response.GetTerm() == p.term && binary.LittleEndian.Uint64(c) <= p.position
}

func (rm *RaftMessage) restoredAt() uint64 {
	switch {
	case rm.Restored != nil && rm.RestoredMap == nil:
		return rm.Restored.Applied()
	case rm.Restored == nil && rm.RestoredMap != nil:
		return rm.RestoredMap.Applied()
	}
	return 0
}

func soundAppend(m *raftpb.Message) bool {
	if m.GetIndex() == 0 {
		return false // no log begins there: what is before its first entry comes as a snapshot
	}
	index, term := m.GetIndex(), m.GetLogTerm()
	for _, e := range m.GetEntries() {
		index++
		if e.GetIndex() != index || e.GetTerm() < term || e.GetTerm() > m.GetTerm() {
			return false
		}
		term = e.GetTerm()
	}
	return true
}

// unreachable: a message to the node was dropped, so raft must not count on it.
func (w *Worker) unreachable(n NodeID) {
	for _, r := range w.replicas {
		if !r.leading {
			continue
		}
		for _, p := range r.peers {
			if p.Node == n && p.Replica != r.id {
				r.rn.ReportUnreachable(p.Replica)
			}
		}
	}
}

// progress of a peer as the leader sees it.
type progress struct {
	match               uint64
	replicating, active bool
	voter               bool
}

func (r *replica) progress(replica uint64) (p progress, ok bool) {
	r.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr trackerProgress) {
		if id == replica {
			p = progress{match: pr.Match, replicating: pr.State == stateReplicate, voter: r.voter(id)}
			ok = true
		}
	})
	// Raft's own RecentActive is no use here: CheckQuorum clears it of all
	// followers once in an election timeout, and until the next answer none is.
	if f := r.news[replica]; f != nil {
		p.active = r.w.now-f.heard <= r.w.electionTimeout()
	}
	return p, ok
}
