package worker

import (
	"fmt"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// stateMachine abstracts over the lock table of a lock shard and the placement map of the meta shard.
type stateMachine interface {
	Applied() uint64
	Hash() uint64
	// Time returns the leader time of the last applied entry.
	Time() shard.LeaderTime
	snapshot() MachineSnapshot
	// propose encodes the queued commands as entries and proposes them.
	propose(*proposer)
	// apply applies a committed entry and, on the leader, responds to its commands. data is nil for a conf change.
	apply(r *replica, e *raftpb.Entry, data []byte) error
}

// setMachine installs the argument that is not nil as the replica's state machine.
func (r *replica) setMachine(locks *shard.Machine, meta *placement.Machine) {
	r.m, r.sm = locks, lockMachine{locks}
	if locks == nil {
		r.sm = metaMachine{meta}
	}
}

// apply handles a MsgStorageApply, whose entries are committed. The local disk may not have them yet (W2).
func (r *replica) apply(m *raftpb.Message) {
	for _, e := range m.GetEntries() {
		if err := r.applyEntry(e); err != nil {
			r.fatal(fmt.Errorf("shard %d replica %d can't apply entry %d of term %d: %w",
				r.shard, r.group.ID, e.GetIndex(), e.GetTerm(), err))
			return
		}
		if r.stopped {
			return
		}
		r.serveCaptures()
	}
	for _, resp := range m.GetResponses() {
		_ = r.group.Raft.Step(resp)
	}
}

func (r *replica) applyEntry(e *raftpb.Entry) error {
	var data []byte
	switch e.GetType() {
	case raftpb.EntryNormal:
		data = e.GetData()
	case raftpb.EntryConfChange, raftpb.EntryConfChangeV2:
		if err := r.group.ApplyConfChange(e); err != nil {
			return err
		}
	default:
		return fmt.Errorf("unknown entry type %d", e.GetType())
	}
	r.counters.AppliedEntries++
	r.counters.AppliedBytes += uint64(len(data))
	if r.leader != nil && r.leader.raft.ResolveConfChange(e.GetIndex()) {
		if e.GetType() == raftpb.EntryNormal {
			r.counters.MembersRejected++
			r.Log(raftgroup.LevelWarn, "raft rejected a conf change; it must be retried", "index", e.GetIndex())
		} else {
			r.counters.MembersChanged++
		}
	}
	return r.sm.apply(r, e, data)
}

type lockMachine struct{ *shard.Machine }

func (m lockMachine) snapshot() MachineSnapshot { return m.Snapshot() }
func (lockMachine) propose(p *proposer)         { p.proposeBatches() }

func (m lockMachine) apply(r *replica, e *raftpb.Entry, data []byte) error {
	out := &r.applyResult
	if err := m.Apply(e.GetIndex(), e.GetTerm(), data, out); err != nil {
		return err
	}
	r.counters.AppliedCommands += uint64(len(out.Results))
	r.workLeft -= len(out.Results)
	// Responses read the lease table, so it is updated for all events first.
	for i := range out.Events {
		ev := &out.Events[i]
		if r.leader != nil && ev.Kind == shard.EventRegistrationEnded && ev.Reason == shard.ReasonExpired {
			r.counters.Expired++
		}
		if r.readyLeader() {
			r.leader.leases.observe(ev)
		}
	}
	if r.leader != nil {
		r.leader.applied(e, len(data), out)
	}
	if len(out.Losses) > 0 {
		r.reportLosses(out.Losses)
	}
	return nil
}
