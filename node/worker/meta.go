package worker

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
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
	data, err := placement.EncodeCommand(q.Propose)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	p.enqueue(queued{op: op{call: q.ID}, data: data})
	return nil
}
