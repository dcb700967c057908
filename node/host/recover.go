package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// A replica that goes on alone (Replica.succeeds of the map) begins with the state of
// the one whose place it takes. That is made of what the old one has on this node: its
// snapshot and all entries behind it, also those that it does not know to be committed,
// since the lost majority may have answered somebody because of them. The old one stays
// until the new one's first record is written, with which it goes: a crash in between
// begins anew.

// lostTerms is by how much the term rises: above all those in which the lost replicas
// may have elected somebody, so that gateways follow the new leader.
const lostTerms = 1 << 20

// succession finds what this node's replica of a shard is to begin with; nil if it
// begins like any other.
func succession(s *placementv1.Shard, node uint64) *placementv1.Replica {
	i := slices.IndexFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == node && r.RecoveredFrom != 0 })
	if i < 0 {
		return nil
	}
	return s.Replicas[i]
}

// survivors makes the first states of replicas that succeed others which still run
// here. Each of those is silenced, so the new map must be placed next, or this be
// tried again.
func (n *Node) survivors(m *placementv1.Map) (map[uint32]*worker.Replica, error) {
	made := map[uint32]*worker.Replica{}
	for _, s := range m.Shards {
		r := succession(s, uint64(n.running.Load().node))
		if r == nil {
			continue
		}
		var old logstore.ReplicaState
		here, ok := false, false
		n.loops()[n.loopOf(shard.ID(s.Id))].call(func(w *worker.Worker) {
			x, _ := w.Status(shard.ID(s.Id))
			here = x.Replica == r.RecoveredFrom
			old, ok = w.Survivor(shard.ID(s.Id), r.RecoveredFrom, true)
		})
		if !here {
			continue // it has been done
		}
		if !ok {
			return nil, fmt.Errorf("shard %d: replica %d leads, or has no state", s.Id, r.RecoveredFrom)
		}
		var err error
		if made[s.Id], err = n.succeed(m, s, r, old); err != nil {
			return nil, err
		}
	}
	return made, nil
}

// succeedStored does the same for a node that starts, in its log store.
func (n *Node) succeedStored(m *placementv1.Map, node uint64, states []logstore.ReplicaState) error {
	var steps []logstore.Append
	for _, s := range m.Shards {
		r := succession(s, node)
		if r == nil {
			continue
		}
		i := slices.IndexFunc(states, func(st logstore.ReplicaState) bool { return uint32(st.Shard) == s.Id && st.Replica == r.RecoveredFrom })
		if i < 0 {
			continue // it has been done
		}
		next, err := n.succeed(m, s, r, states[i])
		if err != nil {
			return err
		}
		steps = append(steps, logstore.Append{Shard: next.Shard, Replica: r.RecoveredFrom, Destroy: true, NeedSync: true},
			logstore.Append{Shard: next.Shard, Replica: r.Id, Base: new(next.State.Base), HardState: new(next.State.HardState), ResetLog: true, NeedSync: true})
		states[i] = next.State
	}
	if len(steps) == 0 {
		return nil
	}
	count := n.firsts.submit(len(steps))
	n.store.Submit(steps)
	ctx, cancel := context.WithTimeoutCause(n.ctx, firstSyncPatience, fmt.Errorf("the disk did not sync within %v", firstSyncPatience))
	defer cancel()
	if n.firsts.wait(ctx, count) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// succeed makes the replica that begins with all that another one had.
func (n *Node) succeed(m *placementv1.Map, s *placementv1.Shard, r *placementv1.Replica, old logstore.ReplicaState) (*worker.Replica, error) {
	fail := func(err error) (*worker.Replica, error) {
		return nil, fmt.Errorf("shard %d: replica %d can't go on as replica %d: %w", s.Id, r.RecoveredFrom, r.Id, err)
	}
	lock, meta, err := n.replay(old)
	if err != nil {
		return fail(err)
	}
	last, term := lastOf(old), old.HardState.Term+lostTerms
	next := &worker.Replica{Shard: old.Shard, Replica: r.Id, Peers: peersOf(s), Machine: lock, State: logstore.ReplicaState{Shard: old.Shard, Replica: r.Id,
		HardState: logstore.HardState{Term: term, Commit: last},
		Base: logstore.Base{Index: last, Term: term, ConfState: &raftpb.ConfState{Voters: []uint64{r.Id}},
			Snapshot: fmt.Sprintf("%d-%d-%d.snap", s.Id, r.Id, last)}}}
	var content io.WriterTo
	if meta != nil {
		// The map with which it goes on was made of this one.
		if next.Meta, err = placement.NewMachine(m, last); err != nil {
			return fail(err)
		}
		content = next.Meta.Snapshot()
	} else {
		lock.Recover(uint64(time.Now().Unix())<<20, placement.Selectors(s), undecided(m, s.Id))
		lock.RecoverLinks(shardsWithNames(m))
		sn := lock.Snapshot()
		defer sn.Close()
		content = sn
	}
	w, err := n.snapshots.Create(next.State.Base.Snapshot, next.Shard, last)
	if err != nil {
		return fail(err)
	}
	if _, err := content.WriteTo(w); err != nil {
		w.Abort()
		return fail(err)
	}
	if _, err := w.Commit(); err != nil {
		return fail(err)
	}
	n.log.Warn("a shard goes on with one replica and without what only the lost ones knew", "audit", true, "shard", s.Id,
		"replica", r.Id, "was", r.RecoveredFrom, "index", last, "known_committed", old.HardState.Commit)
	return next, nil
}

// undecided are the names on their way from or to a shard of which the map has not
// heard that they have moved.
func undecided(m *placementv1.Map, id uint32) []shard.Selector {
	h := placement.MigrationOf(m, id)
	if h == nil {
		return nil
	}
	names := placement.DecodeSelectors(h.Names)
	for _, s := range placement.Selectors(placement.ShardByID(m, h.ToShard)) {
		names = shard.Without(names, s)
	}
	return names
}

// lastOf is the index of the last entry that a replica has.
func lastOf(s logstore.ReplicaState) uint64 {
	if k := len(s.Entries); k > 0 {
		return max(s.Base.Index, s.Entries[k-1].GetIndex())
	}
	return s.Base.Index
}

// replay restores a replica's state and applies all its entries. Those that it does not
// know to be committed apply in a later term than their own: an expiry that a deposed
// leader decided on ends nobody's lease.
func (n *Node) replay(old logstore.ReplicaState) (lock *shard.Machine, meta *placement.Machine, err error) {
	if old.Base.Index == 0 {
		return nil, nil, errors.New("it has no state: it waited for its first snapshot")
	}
	if lock, meta, err = n.restore(old.Shard, old.Base.Snapshot); err != nil {
		return nil, nil, err
	}
	var out shard.Outcome
	for _, e := range old.Entries {
		if e.GetIndex() <= old.Base.Index {
			continue
		}
		data, term := e.GetData(), e.GetTerm()
		if e.GetType() != raftpb.EntryNormal {
			data = nil // its members are nobody's any more
		}
		if e.GetIndex() > old.HardState.Commit {
			term = old.HardState.Term + lostTerms
		}
		if lock != nil {
			err = lock.Apply(e.GetIndex(), term, data, &out)
		} else {
			_, err = meta.Apply(e.GetIndex(), term, data)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return lock, meta, nil
}

func shardsWithNames(m *placementv1.Map) (ids []shard.ID) {
	for _, s := range m.Shards {
		if len(placement.Selectors(s)) > 0 {
			ids = append(ids, shard.ID(s.Id))
		}
	}
	return ids
}
