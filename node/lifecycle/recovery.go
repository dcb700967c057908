package lifecycle

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// After permanent quorum loss, a shard restarts as a new single-voter group. The new replica starts from a survivor's
// snapshot and entire log. That includes entries that the survivor does not know to be committed, because the lost
// quorum may have acknowledged them to clients. The survivor is destroyed in the same write that creates the new
// replica, so a crash before that write repeats the recovery.

// RecoveryTermJump raises the term above any that the lost replicas may have reached, so that gateways prefer the new
// leader.
const RecoveryTermJump = 1 << 20

// lateEntryGap is the jump of a counter that follows the clock, and has passed the map's mark because the lost replicas
// returned after the recovery was recorded. It corresponds to a quarter of a second. The larger jump of SkipLostNumbers
// would keep the counter ahead of the clock for an hour.
const lateEntryGap = 1 << 18

// recoverRunning builds the recovered replica r from the surviving replica, which is still running on this node. It
// first disconnects the survivor from its peers. It returns nil if the survivor has already been replaced.
func (mg *Manager) recoverRunning(
	m *placementv1.Map, s *placementv1.Shard, r *placementv1.Replica, workers Workers,
) (*worker.Replica, error) {
	var survivor logstore.ReplicaState
	id, running, ok := shard.ID(s.Id), false, false
	workers.Inspect(id, func(w *worker.Worker) {
		st, _ := w.Status(id)
		running = st.Replica == r.RecoveredFrom
		survivor, ok = w.Survivor(id, r.RecoveredFrom, true)
	})
	if !running {
		return nil, nil
	}
	if !ok {
		return nil, fmt.Errorf("shard %d: replica %d is uninitialized", s.Id, r.RecoveredFrom)
	}
	return mg.recoverReplica(m, s, r, survivor)
}

// recoverStored replaces survivors with their recovered replicas, in the log store and in the states slice.
func (mg *Manager) recoverStored(m *placementv1.Map, states []logstore.ReplicaState) error {
	var writes []logstore.Append
	for _, s := range m.Shards {
		r := placement.ReplicaOn(s, mg.Node)
		if r.GetRecoveredFrom() == 0 {
			continue
		}
		if survivor := findState(states, s.Id, r.RecoveredFrom); survivor != nil {
			recovered, err := mg.recoverReplica(m, s, r, *survivor)
			if err != nil {
				return err
			}
			writes = append(writes, destroyRecord(survivor), createRecord(&recovered.State))
			*survivor = recovered.State
		}
	}
	return mg.Storage.Append(writes, len(writes) > 0)
}

// recoverReplica builds r from the survivor's state and writes its snapshot.
func (mg *Manager) recoverReplica(
	m *placementv1.Map, s *placementv1.Shard, r *placementv1.Replica, survivor logstore.ReplicaState,
) (*worker.Replica, error) {
	last := survivor.Base.Index
	if k := len(survivor.Entries); k > 0 {
		last = max(last, survivor.Entries[k-1].GetIndex())
	}
	recovered := newReplica(s, r.Id, last, survivor.HardState.Term+RecoveryTermJump,
		&raftpb.ConfState{Voters: []uint64{r.Id}})
	lock, _, err := mg.Replay(survivor, m) // for the meta shard, m was derived from the replayed state
	if lock != nil {
		mig := placement.MigrationOf(m, s.Id)
		lock.Recover(m.TokenMark, cmp.Or(mig.GetId(), m.NextOperatorId), owners(m, mig))
		recovered.Machine = lock
	}
	if err == nil {
		err = mg.writeBase(m, recovered)
	}
	if err != nil {
		return nil, fmt.Errorf("shard %d: recover replica %d from replica %d: %w", s.Id, r.Id, r.RecoveredFrom, err)
	}
	mg.Logger.Warn("shard recovered from a single replica; entries stored only on the lost replicas are lost",
		"audit", true, "shard", s.Id,
		"replica", r.Id, "recovered_from", r.RecoveredFrom, "index", last, "known_committed", survivor.HardState.Commit)
	return recovered, nil
}

// owners returns the ownership that the map imposes on a restarting shard. mig is that shard's migration, or nil.
//
// If the migration's other shard waits for its own recovery, this shard decides who owns the names that the map has not
// recorded as moved, so they are omitted. Any other migration began after the recovery, and has moved nothing yet.
func owners(m *placementv1.Map, mig *placementv1.Migration) (all []shard.Ownership) {
	for _, s := range m.Shards {
		names := placement.Selectors(s)
		if mig.GetRecoveringShard() != 0 && s.Id == mig.FromShard {
			names = shard.WithoutAll(names, placement.DecodeSelectors(mig.Names))
		}
		all = append(all, shard.Ownership{Shard: shard.ID(s.Id), Names: names})
	}
	return all
}

// Replay restores a survivor's snapshot and applies its entire log. Its results are as for [Restore].
//
// Entries beyond the commit index may be those of a deposed leader. They are applied with a later term, which voids
// their expiries, and they issue tokens from the TokenMark of m on and unused registration numbers. If they did commit,
// a client that was told the original token sees its hold end, and no other client gets the lock before that.
//
// A replay of the meta shard that disagrees with m ends at the generation of m, so it never appears to be newer.
func (mg *Manager) Replay(
	survivor logstore.ReplicaState, m *placementv1.Map,
) (lock *shard.Machine, meta *placement.Machine, err error) {
	if survivor.Base.Index == 0 {
		return nil, nil, errors.New("the replica never received its first snapshot")
	}
	if lock, meta, err = Restore(mg.Storage, survivor.Shard, survivor.Base.Snapshot); err != nil {
		return nil, nil, err
	}
	var out shard.ApplyResult
	apply := func(after, upTo, minTerm uint64) {
		for _, e := range survivor.Entries {
			if err != nil || e.GetIndex() <= after || e.GetIndex() > upTo {
				continue
			}
			data, term := e.GetData(), max(e.GetTerm(), minTerm)
			if e.GetType() != raftpb.EntryNormal {
				data = nil // conf changes of the old group are irrelevant
			}
			if lock != nil {
				err = lock.Apply(e.GetIndex(), term, data, &out)
			} else if placement.CheckReplay(meta.Map(), m, false) == nil {
				_, err = meta.Apply(e.GetIndex(), term, data)
			}
		}
	}
	committed := max(survivor.HardState.Commit, survivor.Base.Index)
	apply(survivor.Base.Index, committed, 0)
	if lock != nil {
		mark := m.TokenMark
		if placement.TokensFollowClock(m) {
			mark = max(mark, uint64(lock.NextToken())+lateEntryGap)
		}
		lock.SkipLostNumbers(mark)
	}
	apply(committed, math.MaxUint64, survivor.HardState.Term+RecoveryTermJump)
	if err != nil {
		return nil, nil, err
	}
	return lock, meta, nil
}

// CheckRecoverable returns an error unless shard s has lost its quorum and the chosen replica has the most up-to-date
// log among the reachable ones. statuses[i] is the status of s.Replicas[i], or nil if that replica is unreachable.
func CheckRecoverable(
	m *placementv1.Map, s *placementv1.Shard, chosen uint64, statuses []*placementv1.ReplicaStatus,
) error {
	var best, candidate *placementv1.ReplicaStatus
	var reachable []string // node names of the reachable voters
	voters, leaderless := 0, uint64(math.MaxUint64)
	for i, r := range s.Replicas {
		if !r.Learner {
			voters++
		}
		x := statuses[i]
		if x == nil {
			continue
		}
		// During a conf change, the replica's own role is more current than the map.
		if x.Role != "LEARNER" {
			reachable = append(reachable, placement.NodeByID(m, r.Node).GetName())
		}
		leaderless = min(leaderless, x.LeaderlessMs)
		if x.Replica == chosen {
			candidate = x
		}
		if best == nil || cmp.Or(cmp.Compare(x.LastTerm, best.LastTerm), cmp.Compare(x.LastIndex, best.LastIndex)) > 0 {
			best = x
		}
	}
	switch {
	case len(reachable) > voters/2 && leaderless < uint64(placement.QuorumLostAfter.Milliseconds()):
		return fmt.Errorf("%d of %d voters are reachable (%s), which is a quorum; no recovery is needed",
			len(reachable), voters, strings.Join(reachable, ", "))
	case candidate == nil:
		return fmt.Errorf("replica %d is unreachable", chosen)
	case candidate.LastIndex == 0:
		return fmt.Errorf("replica %d never received its first snapshot", chosen)
	case leaderless < uint64(placement.MinLeaderless.Milliseconds()):
		return fmt.Errorf("it had a leader less than %v ago; try again shortly", placement.MinLeaderless)
	case candidate.LastTerm != best.LastTerm || candidate.LastIndex != best.LastIndex:
		return fmt.Errorf("replica %d has a more recent log than replica %d "+
			"(index %d, term %d against index %d, term %d)",
			best.Replica, chosen, best.LastIndex, best.LastTerm, candidate.LastIndex, candidate.LastTerm)
	}
	return nil
}
