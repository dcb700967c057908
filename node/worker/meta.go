package worker

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// maxQueuedMapProposals bounds the placement commands that wait to be proposed.
const maxQueuedMapProposals = 256

// metaMachine is the stateMachine of the meta shard. It has no clock and no registrations.
type metaMachine struct{ *placement.Machine }

func (metaMachine) Time() shard.LeaderTime                          { return 0 }
func (metaMachine) Registrations(func(shard.RegistrationView) bool) {}
func (m metaMachine) snapshot() snapshotWriter                      { return snapshotWriter{m.Snapshot()} }

// propose proposes one entry per placement command.
func (metaMachine) propose(p *proposer) {
	for len(p.queue) > 0 && p.canPropose() && p.proposeEntry(p.queue[0].op, p.queue[0].data, len(p.queue[0].data)) {
		p.w.counters.Proposals++
		p.queue = compact(p.queue, p.queue[1:])
	}
}

func (m metaMachine) apply(r *replica, e *raftpb.Entry, data []byte) error {
	res, err := m.Apply(e.GetIndex(), e.GetTerm(), data)
	if err != nil {
		return err
	}
	if res.Changed {
		r.w.out.Map = res.Map
	}
	if l := r.leader; l != nil {
		l.maybeBecomeReady(e)
		for _, o := range l.proposer.take(e).ops {
			r.w.out.MapProposed = append(r.w.out.MapProposed, MapProposed{ID: o.mapID, Map: res.Map, Err: res.Rejected})
		}
	}
	return nil
}

// admitMapProposal queues a placement command on the meta shard's leader.
func (w *Worker) admitMapProposal(q *MapProposal) error {
	r := w.byShard[0]
	if r == nil || r.leader == nil {
		return ErrNotLeader
	}
	p := &r.leader.proposer
	if len(p.queue) >= maxQueuedMapProposals {
		return ErrOverloaded
	}
	// An undecodable entry would stop every replica, and again after each restart.
	if _, err := placement.DecodeCommand(q.Data); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	p.account(1, len(q.Data))
	p.queue = append(p.queue, queued{op: op{mapID: q.ID}, data: q.Data})
	r.Wake()
	return nil
}
