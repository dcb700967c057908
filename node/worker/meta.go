package worker

import (
	"fmt"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// maxQueuedMapProposals bounds the placement commands that wait to be proposed.
const maxQueuedMapProposals = 256

// metaMachine is the stateMachine of the meta shard. It has no clock.
type metaMachine struct{ *placement.Machine }

func (metaMachine) Time() shard.LeaderTime      { return 0 }
func (metaMachine) propose(p *proposer)         { p.proposeEach() }
func (m metaMachine) snapshot() MachineSnapshot { return m.Snapshot() }

func (m metaMachine) apply(r *replica, e *raftpb.Entry, data []byte) error {
	res, err := m.Apply(e.GetIndex(), e.GetTerm(), data)
	if err != nil {
		return err
	}
	if l := r.leader; l != nil {
		l.maybeBecomeReady(e)
	}
	if !r.checkReplay() {
		return nil
	}
	if res.Changed {
		r.out.Map = res.Map
	}
	if l := r.leader; l != nil {
		for _, o := range l.proposer.take(e).ops {
			r.out.complete(CallResult{ID: o.call, Map: res.Map, Err: res.Rejected})
		}
	}
	return nil
}

// checkReplay compares the meta shard's state with the map that the node had stored at its start. If they disagree, it
// stops the replica and returns false. The replica could otherwise acknowledge changes that no server adopts. Locks do
// not need the meta shard, so the node keeps running, and the replica's log stays available for a recovery.
func (r *replica) checkReplay() bool {
	m := r.sm.(metaMachine).Map()
	if r.stored == nil || m == nil {
		return true
	}
	err := placement.CheckReplay(m, r.stored, r.readyLeader())
	if err == nil {
		if m.Generation >= r.stored.Generation {
			r.stored = nil
		}
		return true
	}
	r.Log(raftgroup.LevelError, "stopping the replica of the meta shard; see mortise cluster diagnose", "error", err)
	r.stopped, r.group.Lead = true, raft.None
	if r.leader != nil {
		r.stepDown()
	}
	r.reportLeader()
	return false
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
	p.enqueue(queued{op: op{call: q.ID}, data: data})
	return nil
}
