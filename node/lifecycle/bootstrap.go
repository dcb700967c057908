package lifecycle

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// InitialIndex and InitialTerm are the log position at which a new Raft group starts. The index is above 1 so that an
// empty replica can catch up only through a snapshot.
const (
	InitialIndex = 10
	InitialTerm  = 5
)

// Bootstrap durably creates this node's replicas of a new cluster and returns their states. floor is the lower bound
// for fencing tokens. The call may be repeated as long as no replica has run.
func (mg *Manager) Bootstrap(m *placementv1.Map, floor uint64) ([]logstore.ReplicaState, error) {
	var states []logstore.ReplicaState
	var writes []logstore.Append
	for _, s := range m.Shards {
		if r := placement.ReplicaOn(s, mg.Node); r != nil {
			replica, err := mg.initialReplica(m, s, r.Id, floor)
			if err != nil {
				return nil, err
			}
			states, writes = append(states, replica.State), append(writes, createRecord(&replica.State))
		}
	}
	return states, mg.Storage.Append(writes, true)
}

// bootstrapShard builds the bootstrap replica of a new shard, or returns nil if it is already running. The worker
// writes its log record; a crash before that leaves only an unused snapshot file, which Load removes.
func (mg *Manager) bootstrapShard(
	m *placementv1.Map, s *placementv1.Shard, r *placementv1.Replica, workers Workers,
) (*worker.Replica, error) {
	id, running := shard.ID(s.Id), false
	if !workers.Inspect(id, func(w *worker.Worker) { _, running = w.Status(id) }) || running {
		return nil, nil
	}
	singleVoter := &placementv1.Shard{Id: s.Id, Replicas: []*placementv1.Replica{{Id: r.Id, Node: r.Node}}}
	// The lower bound for fencing tokens starts at 0. Each span that the shard imports raises it.
	replica, err := mg.initialReplica(m, singleVoter, r.Id, 0)
	if err != nil {
		return nil, fmt.Errorf("bootstrap shard %d: %w", s.Id, err)
	}
	replica.Peers = peersOf(s)
	return replica, nil
}

// initialReplica builds a replica of a new Raft group and writes its snapshot, which is identical on all members.
func (mg *Manager) initialReplica(m *placementv1.Map, s *placementv1.Shard, id, floor uint64) (*worker.Replica, error) {
	conf := new(raftpb.ConfState)
	for _, r := range s.Replicas {
		if r.Learner {
			conf.Learners = append(conf.Learners, r.Id)
		} else {
			conf.Voters = append(conf.Voters, r.Id)
		}
	}
	replica := newReplica(s, id, InitialIndex, InitialTerm, conf)
	if s.Id != 0 {
		if err := mg.Limits.Validate(); err != nil {
			return nil, fmt.Errorf("limits of shard %d: %w", s.Id, err)
		}
		replica.Machine = shard.New(shard.Config{
			ID: replica.Shard, Owns: placement.Selectors(s), Floor: floor, Index: InitialIndex, Term: InitialTerm,
			Limits: mg.Limits,
		})
	}
	return replica, mg.writeBase(m, replica)
}

// newReplica returns a replica, without a state machine, whose empty log follows a snapshot at index and term.
func newReplica(s *placementv1.Shard, id, index, term uint64, conf *raftpb.ConfState) *worker.Replica {
	return &worker.Replica{Shard: shard.ID(s.Id), Replica: id, Peers: peersOf(s), State: logstore.ReplicaState{
		Shard: shard.ID(s.Id), Replica: id,
		HardState: logstore.HardState{Term: term, Commit: index},
		Base: logstore.Base{
			Index: index, Term: term, ConfState: conf, Snapshot: fmt.Sprintf("%d-%d-%d.snap", s.Id, id, index),
		},
	}}
}

// writeBase writes the snapshot that r's log starts from. For the meta shard it first builds r.Meta from m.
func (mg *Manager) writeBase(m *placementv1.Map, r *worker.Replica) (err error) {
	base := r.State.Base
	if r.Shard != 0 {
		content := r.Machine.Snapshot()
		defer content.Close()
		return mg.Storage.WriteSnapshot(base.Snapshot, r.Shard, base.Index, content)
	}
	r.Meta, err = placement.NewMachine(m, base.Index)
	if err != nil {
		return err
	}
	return mg.Storage.WriteSnapshot(base.Snapshot, r.Shard, base.Index, r.Meta.Snapshot())
}

// neverRan reports whether a replica is still in its initial state, so it has cast no vote and acknowledged no entry.
func neverRan(st *logstore.ReplicaState) bool {
	return len(st.Entries) == 0 && st.HardState == logstore.HardState{Term: InitialTerm, Commit: InitialIndex}
}
