package worker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// destroyedReplica lists the snapshot files to delete once a replica's destruction is durable.
type destroyedReplica struct {
	shard   shard.ID
	replica uint64
	files   []string
}

// applyPlacement creates, updates and destroys replicas to match a newer placement map.
func (w *Worker) applyPlacement(p *Placement) {
	if p == nil || p.Generation <= w.mapGeneration {
		return
	}
	w.mapGeneration, w.clusterVersion, w.tokenLead = p.Generation, p.ClusterVersion, p.TokenLead
	w.setQuotas(p.Quotas)
	w.setPermitLimits(p.PermitLimits)
	w.condition.drained = p.Drained
	listed := make(map[shard.ID][]Peer, len(p.Shards))
	for _, s := range p.Shards {
		listed[s.Shard] = s.Replicas
	}
	for _, r := range slices.Clone(w.replicas) {
		peers := listed[r.shard]
		if !slices.ContainsFunc(peers, func(p Peer) bool { return p.Replica == r.group.ID }) {
			w.destroy(r)
			i := slices.IndexFunc(p.Shards, func(s PlacedShard) bool { return s.Shard == r.shard })
			if i >= 0 && p.Shards[i].Bootstrap != nil {
				// This is a recovery. The writes that destroy the survivor and create its replacement must be
				// adjacent, so that the log store commits both or neither (W19).
				w.bootstrap(&p.Shards[i])
			}
			continue
		}
		r.group.Peers = slices.Clone(peers)
	}
	for i := range p.Shards {
		s := &p.Shards[i]
		j := slices.IndexFunc(s.Replicas, func(p Peer) bool { return p.Node == w.cfg.Node })
		if j < 0 || w.byShard[s.Shard] != nil {
			continue
		}
		if f := s.Bootstrap; f != nil && f.Replica == s.Replicas[j].Replica {
			w.bootstrap(s)
			continue
		}
		if !s.Replicas[j].Learner {
			// A voter must have had state on this node. Recreated empty, it could vote twice in a term.
			l := Log{Level: raftgroup.LevelError, Shard: s.Shard,
				Message: "the placement map lists a voter whose data is missing on this node; not recreating it",
				Args:    []any{"replica", s.Replicas[j].Replica}}
			w.logs = append(w.logs, l)
			continue
		}
		w.createLearner(s, s.Replicas[j].Replica)
	}
	for i := range p.Shards {
		s := &p.Shards[i]
		switch r := w.byShard[s.Shard]; {
		case r == nil:
		case s.StoredMap != nil:
			r.stored = s.StoredMap
			r.checkReplay(r.stored, false)
		case s.Assign != nil || r.assign != nil:
			r.setAssignment(s.Assign)
			r.Wake()
		}
	}
}

// createLearner adds an uninitialized replica that waits for a snapshot. Its first write precedes all of its
// responses and replaces any state left by an abandoned bootstrap.
func (w *Worker) createLearner(s *PlacedShard, id uint64) {
	state := logstore.ReplicaState{Shard: s.Shard, Replica: id, Base: logstore.Base{ConfState: new(raftpb.ConfState)}}
	if r := w.addReplica(&Replica{Shard: s.Shard, Replica: id, Peers: s.Replicas, State: state}); r != nil {
		r.Log(raftgroup.LevelInfo, "replica created; waiting for a snapshot", "replica", r.group.ID)
	}
}

// bootstrap starts a group from an initial or recovered state. As its only voter, the replica campaigns immediately.
func (w *Worker) bootstrap(s *PlacedShard) {
	c := *s.Bootstrap
	c.Peers = s.Replicas
	if r := w.addReplica(&c); r != nil {
		r.plannedTerm = r.group.Term + 1
		_ = r.group.Raft.Campaign()
		r.Wake()
		r.Log(raftgroup.LevelInfo, "shard bootstrapped", "replica", r.group.ID)
	}
}

// addReplica starts a replica and submits its initial state to the log store. An error is fatal and yields nil.
func (w *Worker) addReplica(c *Replica) *replica {
	err := c.validate(w.cfg.Node)
	var r *replica
	if err == nil {
		r, err = newReplica(w, c)
	}
	if err != nil {
		w.fatal(fmt.Errorf("worker: shard %d replica %d: %w", c.Shard, c.Replica, err))
		return nil
	}
	w.byShard[r.shard] = r
	i, _ := slices.BinarySearchFunc(w.replicas, r.shard, func(r *replica, id shard.ID) int {
		return cmp.Compare(r.shard, id)
	})
	w.replicas = slices.Insert(w.replicas, i, r)
	w.numReplicas++
	r.group.Submit(logstore.Append{
		Base: new(c.State.Base), HardState: new(c.State.HardState), ResetLog: true, NeedSync: true,
	})
	return r
}

func (w *Worker) removeDestroyedFiles(a *logstore.Append) {
	w.destroyed = slices.DeleteFunc(w.destroyed, func(l destroyedReplica) bool {
		if l.shard != a.Shard || l.replica != a.Replica {
			return false
		}
		w.out.RemoveFiles = append(w.out.RemoveFiles, l.files...)
		return true
	})
}

// destroy removes a replica permanently and fails its pending requests.
func (w *Worker) destroy(r *replica) {
	r.group.Lead = raft.None
	if r.leader != nil {
		r.stepDown()
	}
	r.transfer.finish(0, ErrTransferFailed)
	r.resumeTransfers()
	r.retired.clear()
	r.setTimer(0)
	is := func(o *replica) bool { return o == r }
	w.dirty, w.yielded = slices.DeleteFunc(w.dirty, is), slices.DeleteFunc(w.yielded, is)
	w.replicas = slices.DeleteFunc(w.replicas, is)
	w.numReplicas--
	delete(w.byShard, r.shard)

	d := destroyedReplica{shard: r.shard, replica: r.group.ID}
	for _, o := range r.snapshots.obsolete {
		d.files = append(d.files, o.name)
	}
	if f := r.group.Log.Base.Snapshot; f != "" {
		d.files = append(d.files, f)
	}
	w.destroyed = append(w.destroyed, d)
	if r.snapshots.writing != "" {
		w.abandonedWrites = append(w.abandonedWrites, r.snapshots.writing)
	}
	r.group.Submit(logstore.Append{Destroy: true, NeedSync: true})
	w.out.Leaders = append(w.out.Leaders, LeaderChange{Shard: r.shard, Gone: true})
	r.Log(raftgroup.LevelInfo, "replica destroyed", "replica", r.group.ID)
}

// Survivor returns a replica's log state, including unsynced writes, for recovery after permanent quorum
// loss. The recovered group starts from it under a new replica ID, which fences messages and votes of the old
// group.
//
// If isolate is set, the replica stops exchanging messages, so that the state is final (W19). Survivor returns false if
// the replica is absent or uninitialized, or if it is the leader and isolate is not set. A recovery that is already in
// the map cannot be withdrawn, and the old group may have elected the survivor since. Call it only between steps.
func (w *Worker) Survivor(id shard.ID, replica uint64, isolate bool) (logstore.ReplicaState, bool) {
	r := w.byShard[id]
	if r == nil || r.group.ID != replica || r.leader != nil && !isolate || !r.group.Initialized() {
		return logstore.ReplicaState{}, false
	}
	if isolate {
		r.group.Peers = nil
	}
	return logstore.ReplicaState{
		Shard: r.shard, Replica: r.group.ID, HardState: r.group.Log.Hard, Base: r.group.Log.Base,
		Entries: r.group.Log.All(),
	}, true
}
