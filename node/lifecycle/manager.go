package lifecycle

import (
	"errors"
	"fmt"
	"io"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// Storage is a node's log store and snapshot directory.
type Storage interface {
	// OpenSnapshot verifies a snapshot file and returns its content.
	OpenSnapshot(name string) (io.ReadCloser, error)
	// WriteSnapshot durably writes a snapshot file, replacing any file of that name.
	WriteSnapshot(name string, id shard.ID, index uint64, content io.WriterTo) error
	// CollectSnapshots removes all snapshot files except those in the given set.
	CollectSnapshots(keep map[string]bool) error
	// Append submits writes to the log store. If wait is set, it returns once they are durable. It is called only
	// before the workers start.
	Append(writes []logstore.Append, wait bool) error
	// Destroyed reports whether the log store has a tombstone for the replica.
	Destroyed(id shard.ID, replica uint64) bool
}

// Workers gives access to a node's running workers.
type Workers interface {
	// Count returns the number of workers.
	Count() int
	// Inspect runs f between two steps of the shard's worker. It returns false if the worker has stopped.
	Inspect(id shard.ID, f func(*worker.Worker)) bool
}

// Logger is the subset of *slog.Logger that a Manager uses.
type Logger interface {
	Info(msg string, args ...any)
	Warn(msg string, args ...any)
	Error(msg string, args ...any)
}

// Manager reconciles one node's replicas with the placement map. Its only state is a cache. Calls of Place must
// not be concurrent.
type Manager struct {
	Node    uint64
	Storage Storage
	Logger  Logger
	// Limits are those of the shards that the node creates. They must be equal on all nodes.
	Limits shard.Limits
	// InjectedMaps says that a test gives the node maps that no log has, so the meta shard need not reproduce them.
	InjectedMaps bool

	// table indexes quotas, which are those of the last map. Most maps do not change them.
	quotas *placementv1.Quotas
	table  *quota.Table
	// permitLimits indexes limits in the same way.
	limits       *placementv1.Limits
	permitLimits worker.PermitLimits
}

// ErrRemoved means that the placement map lists the node neither as a member nor as absent.
var ErrRemoved = errors.New("the node has been removed from the cluster")

// Load prepares a node's start from its persisted map and the states in its log store, which it may modify. It
// completes pending recoveries, restores the listed replicas, destroys the others and removes unused snapshot files.
// The error is ErrRemoved if m does not list the node, and wraps logstore.ErrCorrupt if a voter is missing.
func (mg *Manager) Load(m *placementv1.Map, states []logstore.ReplicaState) ([]worker.Replica, error) {
	if placement.KnownNode(m, mg.Node) == nil {
		return nil, ErrRemoved
	}
	if err := mg.recoverStored(m, states); err != nil {
		return nil, err
	}
	var replicas []worker.Replica
	keep := map[string]bool{}
	for _, s := range m.Shards {
		r := placement.ReplicaOn(s, mg.Node)
		if r == nil {
			continue
		}
		st := findState(states, s.Id, r.Id)
		if (r.Learner || placement.ShouldBootstrap(s, r)) && (st == nil || neverRan(st)) {
			continue // created when the map is applied; see Place
		}
		if st == nil {
			return nil, fmt.Errorf("%w: the placement map lists replica %d of shard %d on this node, but it is "+
				"not on disk", logstore.ErrCorrupt, r.Id, s.Id)
		}
		replica := worker.Replica{Shard: st.Shard, Replica: r.Id, State: *st, Peers: peersOf(s)}
		if s.Id == 0 && !mg.InjectedMaps {
			replica.StoredMap = m
		}
		if st.Base.Index != 0 { // otherwise it is waiting for its first snapshot
			var err error
			replica.Machine, replica.Meta, err = Restore(mg.Storage, st.Shard, st.Base.Snapshot)
			if err != nil {
				return nil, err
			}
			keep[st.Base.Snapshot] = true
		}
		replicas = append(replicas, replica)
	}
	if err := mg.destroyUnlisted(m, states); err != nil {
		return nil, err
	}
	return replicas, mg.Storage.CollectSnapshots(keep)
}

// destroyUnlisted destroys the stored replicas that m does not list. It skips those that never ran: they may be left
// over from an abandoned init, and their tombstones would block replica IDs that this cluster has yet to allocate.
func (mg *Manager) destroyUnlisted(m *placementv1.Map, states []logstore.ReplicaState) error {
	var writes []logstore.Append
	for _, st := range states {
		if !neverRan(&st) &&
			placement.ReplicaOn(placement.ShardByID(m, uint32(st.Shard)), mg.Node).GetId() != st.Replica {
			writes = append(writes, destroyRecord(&st))
			mg.Logger.Info("replica destroyed", "shard", uint32(st.Shard), "replica", st.Replica)
		}
	}
	return mg.Storage.Append(writes, false)
}

// Place returns, for each worker, the input that makes it host the replicas in m. The map must already be durable.
// After an error the caller must retry, because an unfinished recovery may have left its surviving replica disconnected
// from its peers.
func (mg *Manager) Place(m *placementv1.Map, workers Workers) ([]*worker.Placement, error) {
	byWorker := make([]*worker.Placement, workers.Count())
	quotas := m.GetSettings().GetQuotas()
	if mg.table == nil || !proto.Equal(quotas, mg.quotas) {
		mg.table = quota.NewTable(quotas)
	}
	mg.quotas = quotas
	limits := m.GetSettings().GetLimits()
	if m.LimitsGeneration != mg.permitLimits.Generation || !proto.Equal(limits, mg.limits) {
		mg.permitLimits = worker.PermitLimits{
			Generation: m.LimitsGeneration, Table: limit.NewTable(placement.ActiveLimits(m)),
		}
	}
	mg.limits = limits
	var drained []worker.NodeID
	for _, n := range m.Nodes {
		if !placement.Active(n) {
			drained = append(drained, worker.NodeID(n.Id))
		}
	}
	for i := range byWorker {
		byWorker[i] = &worker.Placement{
			Generation: m.Generation, ClusterVersion: m.ClusterVersion, TokenLead: m.TokenLead, Drained: drained,
			Quotas: mg.table, PermitLimits: mg.permitLimits,
		}
	}
	for _, s := range m.Shards {
		id, r := shard.ID(s.Id), placement.ReplicaOn(s, mg.Node)
		placed := worker.PlacedShard{Shard: id, Replicas: peersOf(s)}
		var err error
		switch {
		case r == nil:
		case mg.Storage.Destroyed(id, r.Id):
			mg.Logger.Error("placement map lists a destroyed replica; not recreating it",
				"shard", s.Id, "replica", r.Id)
			placed.Replicas = slices.DeleteFunc(placed.Replicas, func(p worker.Peer) bool { return p.Replica == r.Id })
		case r.RecoveredFrom != 0:
			placed.Bootstrap, err = mg.recoverRunning(m, s, r, workers)
		case placement.ShouldBootstrap(s, r):
			placed.Bootstrap, err = mg.bootstrapShard(m, s, r, workers)
		}
		if err != nil {
			return nil, err
		}
		if s.Id == 0 && !mg.InjectedMaps {
			placed.StoredMap = m
		}
		if a := s.Assignment; a != nil {
			placed.Assign = &shard.Migration{
				ID: a.Id, CompletedBelow: a.Id, Peer: shard.ID(a.Peer), Owns: placement.Selectors(s),
				Floor: m.TokenMark,
			}
		}
		p := byWorker[eventloop.WorkerOf(id, len(byWorker))]
		p.Shards = append(p.Shards, placed)
	}
	return byWorker, nil
}

// Restore reads a snapshot file. It returns a placement state machine for the meta shard and a lock state machine for
// any other shard; the other result is nil.
func Restore(storage Storage, id shard.ID, file string) (lock *shard.Machine, meta *placement.Machine, err error) {
	r, err := storage.OpenSnapshot(file)
	if err != nil {
		return nil, nil, err
	}
	defer r.Close()
	if id == 0 {
		meta, err = placement.Restore(r)
	} else {
		lock, err = shard.Restore(r)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("snapshot %s of shard %d: %w", file, id, err)
	}
	if lock != nil && lock.ID() != id {
		return nil, nil, fmt.Errorf("%w: snapshot %s belongs to shard %d, not %d",
			logstore.ErrCorrupt, file, lock.ID(), id)
	}
	return lock, meta, nil
}

func findState(states []logstore.ReplicaState, id uint32, replica uint64) *logstore.ReplicaState {
	for i := range states {
		if uint32(states[i].Shard) == id && states[i].Replica == replica {
			return &states[i]
		}
	}
	return nil
}

func createRecord(st *logstore.ReplicaState) logstore.Append {
	return logstore.Append{
		Shard: st.Shard, Replica: st.Replica, Base: new(st.Base), HardState: new(st.HardState), ResetLog: true,
		NeedSync: true,
	}
}

func destroyRecord(st *logstore.ReplicaState) logstore.Append {
	return logstore.Append{Shard: st.Shard, Replica: st.Replica, Destroy: true, NeedSync: true}
}

func peersOf(s *placementv1.Shard) []worker.Peer {
	peers := make([]worker.Peer, len(s.Replicas))
	for i, p := range s.Replicas {
		peers[i] = worker.Peer{Replica: p.Id, Node: worker.NodeID(p.Node), Learner: p.Learner}
	}
	return peers
}
