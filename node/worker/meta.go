package worker

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// maxQueuedMapProposals bounds the placement commands that wait to be proposed.
const maxQueuedMapProposals = 256

// maxMetaEntries bounds the entries between two snapshots of the meta shard. Replaying a change of the settings takes
// time in proportion to all settings, however small the entry is.
const maxMetaEntries = 1000

// metaMachine is the stateMachine of the meta shard. It has no clock.
type metaMachine struct{ *placement.Machine }

func (metaMachine) Time() shard.LeaderTime      { return 0 }
func (metaMachine) propose(p *proposer)         { p.proposeEach() }
func (m metaMachine) snapshot() MachineSnapshot { return m.Snapshot() }

func (m metaMachine) apply(r *replica, e *raftpb.Entry, data []byte) error {
	if l := r.leader; l != nil && !r.checkReplay(l.storedBefore(e), true) {
		return nil
	}
	res, err := m.Apply(e.GetIndex(), e.GetTerm(), data)
	if err != nil || !r.checkReplay(r.stored, false) {
		return err
	}
	if res.Changed {
		r.out.Map = res.Map
	}
	if l := r.leader; l != nil {
		l.maybeBecomeReady(e)
		for _, o := range l.proposer.take(e).ops {
			r.out.complete(CallResult{ID: o.call, Map: res.Map, Err: res.Rejected})
		}
	}
	return nil
}

// storedBefore returns the map that the node had stored when this leader proposed e, or nil if another leader did. That
// map was already committed, so the entries before e must lead to it.
func (l *leader) storedBefore(e *raftpb.Entry) *placementv1.Map {
	if e.GetIndex() == l.raft.FirstIndex && e.GetTerm() == l.electedTerm {
		return l.storedAtElection
	}
	for _, p := range l.proposer.inflight {
		if p.index == e.GetIndex() && p.term == e.GetTerm() {
			return p.ops[0].stored
		}
	}
	return nil
}

// checkReplay applies placement.CheckReplay to the meta shard's state and a stored map, which may be nil. If they
// disagree, it stops the replica and returns false. The replica could otherwise acknowledge changes that no server
// adopts. Locks do not need the meta shard, so the node keeps running, and the log stays available for a recovery.
func (r *replica) checkReplay(stored *placementv1.Map, complete bool) bool {
	if stored == nil || !r.group.Initialized() || r.stopped {
		return !r.stopped
	}
	err := placement.CheckReplay(r.sm.(metaMachine).Map(), stored, complete)
	if err == nil {
		return true
	}
	r.Log(raftgroup.LevelError, "stopping the replica of the meta shard; see mortise cluster diagnose", "error", err)
	r.stopped, r.group.Lead = true, raft.None
	if r.leader != nil {
		r.stepDown()
	}
	r.transfer.finish(0, ErrTransferFailed)
	r.reportLeader()
	return false
}

// unchecked reports whether the meta shard's state has yet to reach the stored map. A snapshot of that state could make
// a wrong replay permanent.
func (r *replica) unchecked() bool {
	return r.stored != nil && r.sm.(metaMachine).Map().GetGeneration() < r.stored.Generation
}

// admitMapProposal queues a placement command on the meta shard's leader.
func (w *Worker) admitMapProposal(q *Call) error {
	r := w.byShard[0]
	if r == nil || r.leader == nil {
		return ErrNotLeader
	}
	p := &r.leader.proposer
	if len(p.queue) >= maxQueuedMapProposals {
		return ErrOverloaded
	}
	if err := placement.CheckProposal(r.sm.(metaMachine).Map(), q.Propose); err != nil {
		return err
	}
	data, err := placement.EncodeCommand(q.Propose)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	p.enqueue(queued{op: op{call: q.ID, stored: r.stored}, data: data})
	return nil
}
