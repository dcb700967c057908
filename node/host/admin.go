package host

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/health"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// latestMapTimeout bounds the wait for the meta shard's leader before the local map is used.
	latestMapTimeout = time.Second
	// statusTimeout bounds the wait for a node's status. It must be below worker.CommitSampleInterval.
	statusTimeout = 2 * time.Second
	// resampleDelay allows a leader transfer to complete between two samples of the cluster's status.
	resampleDelay = 200 * time.Millisecond
	maxResamples  = 2
)

// admin serves PlacementService.
type admin struct {
	placementv1.UnimplementedPlacementServiceServer
	n *Node
}

// GetMap implements PlacementService.
func (a admin) GetMap(ctx context.Context, q *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	m, _ := a.n.watchMap()
	if m == nil {
		return nil, a.n.noCluster()
	}
	if q.GetLatest() {
		ctx, cancel := context.WithTimeout(ctx, latestMapTimeout)
		defer cancel()
		r, err := atDriver(ctx, a.n, q, (*driver.Driver).GetMap, placementv1.NewPlacementServiceClient,
			placementv1.PlacementServiceClient.GetMap)
		// Only the first node may fall back to its copy: it takes any response for the leader's.
		if len(metadata.ValueFromIncomingContext(ctx, hopKey)) > 0 {
			return r, err
		}
		if err == nil && r.Map.GetClusterId() == m.ClusterId && r.Map.Generation >= m.Generation {
			return r, nil
		}
	}
	return &placementv1.GetMapResponse{Map: m, PossiblyStale: q.GetLatest()}, nil
}

// WatchMap implements PlacementService.
func (a admin) WatchMap(q *placementv1.WatchMapRequest, s grpc.ServerStreamingServer[placementv1.WatchMapResponse]) error {
	after := q.AfterGeneration
	for {
		m, moved := a.n.watchMap()
		if m == nil {
			return a.n.noCluster()
		}
		if m.Generation > after {
			after = m.Generation
			if err := s.Send(&placementv1.WatchMapResponse{Map: m}); err != nil {
				return err
			}
		}
		select {
		case <-s.Context().Done():
			return status.FromContextError(s.Context().Err()).Err()
		case <-a.n.ctx.Done():
			return status.Error(codes.Unavailable, "this node is stopping")
		case <-moved:
		}
	}
}

// ClusterStatus implements PlacementService: it asks every node of the map.
func (a admin) ClusterStatus(ctx context.Context, _ *placementv1.ClusterStatusRequest) (*placementv1.ClusterStatusResponse, error) {
	latest, err := a.GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	if err != nil {
		return nil, err
	}
	nodes := make([]*placementv1.NodeStatus, len(latest.Map.Nodes))
	return confirmOutage(ctx, func() *placementv1.ClusterStatusResponse {
		a.refreshStatus(ctx, latest.Map, nodes)
		return health.Evaluate(latest.Map, nodes)
	}), nil
}

// confirmOutage samples again if a shard has no leader or no quorum, which also happens briefly during a routine
// leader transfer. It returns the last sample.
func confirmOutage(
	ctx context.Context, sample func() *placementv1.ClusterStatusResponse,
) *placementv1.ClusterStatusResponse {
	for i := 0; ; i++ {
		st := sample()
		if i == maxResamples || len(st.Health.ShardsWithoutLeader)+len(st.Health.ShardsWithoutQuorum) == 0 {
			return st
		}
		select {
		case <-ctx.Done():
			return st
		case <-time.After(resampleDelay):
		}
	}
}

// refreshStatus stores the status of m.Nodes[i] in all[i]. It skips nodes that have already failed, so that each
// costs at most one timeout.
func (a admin) refreshStatus(ctx context.Context, m *placementv1.Map, all []*placementv1.NodeStatus) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var asked sync.WaitGroup
	for i, p := range m.Nodes {
		if all[i] != nil && !all[i].Reachable {
			continue
		}
		asked.Go(func() {
			if worker.NodeID(p.Id) == a.n.running.Load().node {
				all[i] = a.n.status(false)
				return
			}
			r, err := nodev1.NewPeerServiceClient(a.n.peers.get(a.n.addressOf(p))).Status(ctx, &nodev1.StatusRequest{})
			switch {
			case err != nil:
				all[i] = &placementv1.NodeStatus{Node: p.Id, Error: status.Convert(err).Message()}
			case r.ClusterId != m.ClusterId || r.Status.GetNode() != p.Id:
				all[i] = &placementv1.NodeStatus{Node: p.Id, Error: "another node answers at its address"}
			default:
				all[i] = r.Status
			}
		})
	}
	asked.Wait()
}

// hopKey marks calls that a node passed on, so that they are not passed on
// again.
const hopKey = "mortise-passed-on"

// TransferLeader implements PlacementService.
func (a admin) TransferLeader(ctx context.Context, q *placementv1.TransferLeaderRequest) (*placementv1.TransferLeaderResponse, error) {
	m, _ := a.n.watchMap()
	if m == nil {
		return nil, a.n.noCluster()
	}
	var s *placementv1.Shard
	for _, x := range m.Shards {
		if x.Id == q.Shard {
			s = x
		}
	}
	if s == nil {
		return nil, status.Errorf(codes.NotFound, "shard: there is no shard %d; shards are 0 to %d", q.Shard, len(m.Shards)-1)
	}
	voter := false
	var voters []string
	for _, r := range s.Replicas {
		// What comes by an operator is listed as a learner to its end; its group knows.
		voter = voter || (r.Node == q.ToNode && (!r.Learner || placement.OperatorOf(m, s.Id) != nil))
		voters = append(voters, fmt.Sprint(r.Node))
	}
	if !voter {
		return nil, status.Errorf(codes.InvalidArgument, "to_node: node %d has no voter of shard %d; nodes %s have", q.ToNode, q.Shard, strings.Join(voters, ", "))
	}
	lead := a.n.leaders.get(shard.ID(q.Shard))
	if lead.Leader == a.n.running.Load().node {
		return a.n.transfer(ctx, q)
	}
	if md, _ := metadata.FromIncomingContext(ctx); len(md.Get(hopKey)) > 0 {
		return nil, status.Errorf(codes.Unavailable, "shard %d has no settled leader just now; try again", q.Shard)
	}
	to := nodeOf(m, uint64(lead.Leader))
	if to == nil {
		// This node has no replica of the shard, or knows no leader: ask those that have one.
		for _, r := range s.Replicas {
			if worker.NodeID(r.Node) != a.n.running.Load().node {
				to = nodeOf(m, r.Node)
				break
			}
		}
	}
	if to == nil {
		return nil, status.Errorf(codes.Unavailable, "shard %d has no leader just now; try again", q.Shard)
	}
	ctx = metadata.AppendToOutgoingContext(ctx, hopKey, "1")
	return placementv1.NewPlacementServiceClient(a.n.peers.get(a.n.addressOf(to))).TransferLeader(ctx, q)
}

func (n *Node) transfer(ctx context.Context, q *placementv1.TransferLeaderRequest) (*placementv1.TransferLeaderResponse, error) {
	id, wait := n.waiting.begin()
	n.loops()[n.loopOf(shard.ID(q.Shard))].post(func(in *worker.Input) {
		in.Transfers = append(in.Transfers, worker.Transfer{ID: id, Shard: shard.ID(q.Shard), To: worker.NodeID(q.ToNode)})
	})
	v, err := wait(ctx)
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	done := v.(worker.TransferDone)
	switch {
	case done.Err == nil:
		return &placementv1.TransferLeaderResponse{LeaderNode: uint64(done.Leader)}, nil
	case errors.Is(done.Err, worker.ErrTransferTarget):
		return nil, status.Errorf(codes.FailedPrecondition, "to_node: %v", done.Err)
	default:
		return nil, status.Errorf(codes.Unavailable, "shard %d: %v; try again", q.Shard, done.Err)
	}
}
