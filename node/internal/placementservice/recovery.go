package placementservice

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
)

// RecoverShards implements PlacementService. The recovery of a lock shard is an ordinary map change. The meta shard
// cannot commit its own recovery, so the survivor's node builds the next map itself.
func (a *Service) RecoverShards(
	ctx context.Context, q *placementv1.RecoverShardsRequest,
) (*placementv1.RecoverShardsResponse, error) {
	m := a.Maps.Get()
	if m == nil {
		return nil, a.Peers.NoClusterError()
	}
	if err := driver.CheckActor(q.Actor, q.Reason); err != nil {
		return nil, err
	}
	meta := slices.ContainsFunc(q.Survivors, func(s *placementv1.Survivor) bool { return s.GetShard() == 0 })
	switch {
	case len(q.Survivors) == 0:
		return nil, status.Error(codes.InvalidArgument, "survivors must not be empty")
	case meta && len(q.Survivors) > 1:
		return nil, status.Error(codes.InvalidArgument,
			"survivors: the meta shard must be recovered first, in a separate request")
	case !meta && !a.Driver.Leads():
		return nil, driver.ErrNotLeader
	case !meta:
		if _, err := a.checkRecoverable(ctx, q.Survivors); err != nil {
			return nil, err
		}
		return a.Driver.RecoverShards(ctx, q)
	}
	if placement.Recovered(m, 0, q.Survivors[0].Replica) {
		return &placementv1.RecoverShardsResponse{MapGeneration: m.Generation}, nil
	}
	r := placement.ReplicaByID(m.Shards[0], q.Survivors[0].Replica)
	if r == nil {
		return nil, status.Errorf(codes.InvalidArgument, "survivors: %d is not a replica of the meta shard",
			q.Survivors[0].Replica)
	}
	if worker.NodeID(r.Node) == a.Member().Node {
		return a.recoverMeta(ctx, q)
	}
	if directory.IsForwarded(ctx) {
		return nil, status.Error(codes.Unavailable, "nodes disagree on where the meta shard is; try again")
	}
	ctx = directory.MarkForwarded(ctx)
	return placementv1.NewPlacementServiceClient(a.Peers.ConnByID(r.Node)).RecoverShards(ctx, q)
}

// checkRecoverable queries all nodes and applies lifecycle.CheckRecoverable to each survivor. It returns the map that
// it used.
func (a *Service) checkRecoverable(
	ctx context.Context, survivors []*placementv1.Survivor,
) (*placementv1.Map, error) {
	st, err := a.collectStatus(ctx)
	if err != nil {
		return nil, err
	}
	byNode := make(map[uint64]map[uint32]*placementv1.ReplicaStatus, len(st.Nodes))
	for _, node := range st.Nodes {
		// Its replicas are not lost. Just after a recovery of the meta shard, it is about to adopt the new map.
		if node.Error == health.OtherHistory {
			return nil, status.Errorf(codes.Unavailable, "node %s is running, but %s: see mortise cluster diagnose",
				placement.NodeName(st.Map, node.Node), node.Error)
		}
		byNode[node.Node] = make(map[uint32]*placementv1.ReplicaStatus, len(node.Replicas))
		for _, x := range node.Replicas {
			byNode[node.Node][x.Shard] = x
		}
	}
	for _, v := range survivors {
		if placement.Recovered(st.Map, v.GetShard(), v.GetReplica()) {
			continue
		}
		s := placement.ShardByID(st.Map, v.GetShard())
		if placement.ReplicaByID(s, v.GetReplica()) == nil {
			return nil, status.Errorf(codes.InvalidArgument, "survivors: %d is not a replica of shard %d",
				v.GetReplica(), v.GetShard())
		}
		statuses := make([]*placementv1.ReplicaStatus, len(s.Replicas))
		for i, r := range s.Replicas {
			if x := byNode[r.Node][s.Id]; x.GetReplica() == r.Id {
				statuses[i] = x
			}
		}
		if err := lifecycle.CheckRecoverable(st.Map, s, v.Replica, statuses); err != nil {
			return nil, status.Errorf(codes.FailedPrecondition, "shard %d: %v", s.Id, err)
		}
	}
	return st.Map, nil
}

// recoverMeta recovers the meta shard from the local replica and waits until the recovered replica is the leader.
func (a *Service) recoverMeta(
	ctx context.Context, q *placementv1.RecoverShardsRequest,
) (*placementv1.RecoverShardsResponse, error) {
	replica := q.Survivors[0].Replica
	a.recovering.Lock()
	defer a.recovering.Unlock()
	m, err := a.checkRecoverable(ctx, q.Survivors)
	if err != nil {
		return nil, err
	}
	if placement.Recovered(m, 0, replica) { // by a concurrent call
		return &placementv1.RecoverShardsResponse{MapGeneration: m.Generation}, nil
	}
	var survivor logstore.ReplicaState
	ok := false
	a.Member().Workers.Inspect(0, func(w *worker.Worker) { survivor, ok = w.Survivor(0, replica, false) })
	if !ok {
		return nil, status.Errorf(codes.FailedPrecondition,
			"replica %d of the meta shard is the leader or is uninitialized", replica)
	}
	// Nodes hold only committed maps, and a peer's map may be newer than the last one in the survivor's log.
	newest := a.Peers.NewestMap(m)
	_, meta, err := a.Member().Replicas.Replay(survivor, newest)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "the state of the meta shard cannot be read: %v", err)
	}
	if meta.Map().Generation > newest.Generation {
		newest = meta.Map()
	}
	next, err := placement.RecoverMeta(newest, replica, process.RandomID(), a.Proc.Config.Wall())
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "the meta shard cannot be recovered: %v", err)
	}
	a.Proc.Log.Warn("meta shard lost its quorum; recovering it from the local replica",
		"audit", true, "actor", q.Actor, "reason", q.Reason,
		"replica", replica, "map_generation", newest.Generation, "next_generation", next.Generation)
	// No log has this map. If it were served and then lost in a crash, the next recovery would reuse its generation.
	if err := a.Maps.Save(next); err != nil {
		return nil, status.Errorf(codes.Internal, "the recovered placement map cannot be stored: %v", err)
	}
	a.Maps.Set(next)
	for !a.Leaders.Get(0).Ready {
		if !await.Sleep(ctx, workerpool.LeaderPollInterval) {
			return nil, status.Error(codes.Unavailable,
				"the recovery of the meta shard has started, but it has no leader yet; see mortise cluster status")
		}
	}
	return &placementv1.RecoverShardsResponse{MapGeneration: next.Generation}, nil
}
