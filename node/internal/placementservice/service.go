package placementservice

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/internal/observe/health"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/internal/nodeservice"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/startup"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// latestMapTimeout bounds the wait for the meta shard's leader before the local map is used.
	latestMapTimeout = time.Second
	// statusTimeout bounds the wait for a node's status. It must be below worker.CommitSampleInterval, or a follower
	// whose status was read long before its leader's could appear to lag.
	statusTimeout = 2 * time.Second
	// resampleDelay allows a leader transfer to complete between two samples of the cluster's status.
	resampleDelay = 200 * time.Millisecond
	maxResamples  = 2
)

// Service implements PlacementService. The placement driver serves the calls that it does not define.
// Set the other exported fields, and then call ConnectDriver.
type Service struct {
	*driver.Driver
	Proc        *process.Process
	Maps        *storage.Maps
	Peers       *directory.Directory
	Leaders     *workerpool.Leaders
	Initializer *startup.Initializer
	Member      func() *member.Member
	// LocalStatus returns this node's status.
	LocalStatus func() *placementv1.NodeStatus
	// Stopping reports whether this node has been asked to stop.
	Stopping func() bool

	history    clusterHistory
	recovering sync.Mutex // serializes the recoveries of the meta shard
}

// Init implements PlacementService.
func (a *Service) Init(ctx context.Context, q *placementv1.InitRequest) (*placementv1.InitResponse, error) {
	return a.Initializer.Run(ctx, q)
}

// GetMap implements PlacementService.
func (a *Service) GetMap(
	ctx context.Context, q *placementv1.GetMapRequest,
) (*placementv1.GetMapResponse, error) {
	m := a.Maps.Get()
	if m == nil {
		return nil, a.Peers.NoClusterError()
	}
	if q.GetLatest() {
		ctx, cancel := context.WithTimeout(ctx, latestMapTimeout)
		defer cancel()
		r, err := directory.CallMetaLeader(ctx, a.Peers, placementv1.PlacementService_GetMap_FullMethodName, q,
			a.Driver.GetMap)
		// A forwarded call must not fall back to this node's copy of the map, because the node that forwarded it treats
		// any successful response as the leader's.
		if directory.IsForwarded(ctx) {
			return r, err
		}
		if err == nil && r.Map.GetClusterId() == m.ClusterId && r.Map.Generation >= m.Generation {
			return r, nil
		}
	}
	return &placementv1.GetMapResponse{Map: m, PossiblyStale: q.GetLatest()}, nil
}

// WatchMap implements PlacementService.
func (a *Service) WatchMap(
	q *placementv1.WatchMapRequest, s grpc.ServerStreamingServer[placementv1.WatchMapResponse],
) error {
	after := q.AfterGeneration
	for {
		m, changed := a.Maps.Watch()
		if m == nil {
			return a.Peers.NoClusterError()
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
		case <-a.Proc.Ctx.Done():
			return process.ErrStopping
		case <-changed:
		}
	}
}

// ClusterStatus implements PlacementService. It omits the losses and the parts of the map that gateways would drop,
// because every page of the console makes this call.
func (a *Service) ClusterStatus(
	ctx context.Context, _ *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	st, err := a.collectStatus(ctx)
	if err == nil {
		st.Map = placement.WithoutPolicy(st.Map)
		for _, n := range st.Nodes {
			if n.Activity != nil {
				n.Activity.RecentLosses, n.Activity.RecentAdminLosses = nil, nil
			}
		}
	}
	return st, err
}

// collectStatus queries every node in the map. The result has the whole map.
func (a *Service) collectStatus(ctx context.Context) (*placementv1.ClusterStatusResponse, error) {
	latest, err := a.GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	if err != nil {
		return nil, err
	}
	nodes := make([]*placementv1.NodeStatus, len(latest.Map.Nodes))
	st := confirmOutage(ctx, func() *placementv1.ClusterStatusResponse {
		a.refreshStatus(ctx, latest.Map, nodes)
		return health.Evaluate(latest.Map, nodes)
	})
	st.Observer, st.UnixMs = uint64(a.Member().Node), a.Proc.Config.Wall().UnixMilli()
	st.Gateways = nodeservice.TakeGateways(nodes)
	return st, nil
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
		if !await.Sleep(ctx, resampleDelay) {
			return st
		}
	}
}

// SampleNodes returns the status of each node of m. This node must belong to a cluster.
func (a *Service) SampleNodes(ctx context.Context, m *placementv1.Map) []*placementv1.NodeStatus {
	nodes := make([]*placementv1.NodeStatus, len(m.GetNodes()))
	a.refreshStatus(ctx, m, nodes)
	return nodes
}

// refreshStatus stores the status of m.Nodes[i] in statuses[i]. It skips nodes that have already failed, so that each
// costs at most one timeout.
func (a *Service) refreshStatus(ctx context.Context, m *placementv1.Map, statuses []*placementv1.NodeStatus) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	q := new(nodev1.StatusRequest)
	if a.Stopping() {
		q.StoppingNode = uint64(a.Member().Node)
	}
	var wg sync.WaitGroup
	for i, p := range m.Nodes {
		if statuses[i] != nil && !statuses[i].Reachable {
			continue
		}
		wg.Go(func() {
			if worker.NodeID(p.Id) == a.Member().Node {
				statuses[i] = a.LocalStatus()
				return
			}
			r, err := nodev1.NewPeerServiceClient(a.Peers.Conn(p)).Status(ctx, q)
			switch {
			case rpc.IsWrongNode(err):
				statuses[i] = &placementv1.NodeStatus{Node: p.Id, Error: health.OtherNodeAtAddress}
			case rpc.IsOtherHistory(err):
				statuses[i] = &placementv1.NodeStatus{Node: p.Id, Error: health.OtherHistory}
			case err != nil:
				statuses[i] = &placementv1.NodeStatus{Node: p.Id, Error: rpc.Cause(err)}
			case r.ClusterId == "":
				statuses[i] = &placementv1.NodeStatus{
					Node: p.Id, Error: "a node with an empty data directory is running at its address",
					EmptyDirectory: true, Quarantine: r.Status.GetQuarantine(),
				}
			case r.ClusterId != m.ClusterId || r.Status.GetNode() != p.Id:
				statuses[i] = &placementv1.NodeStatus{Node: p.Id, Error: health.OtherNodeAtAddress}
			default:
				statuses[i] = r.Status
				r.Status.KeyDiffers = !a.Proc.Config.ClusterKeys.Keys().Compatible(r.KeyCheck)
			}
		})
	}
	wg.Wait()
	// The last report of a node has reached only the nodes that were running, which may not include this one.
	exits := map[uint64]string{}
	for _, s := range statuses {
		for _, l := range s.GetLinks() {
			exits[l.Node] = cmp.Or(exits[l.Node], l.ExitReason)
		}
	}
	for _, s := range statuses {
		if s != nil && !s.Reachable && !s.EmptyDirectory && s.Error != health.OtherNodeAtAddress {
			s.ExitReason = exits[s.Node]
		}
	}
}

// TransferLeader implements PlacementService.
func (a *Service) TransferLeader(
	ctx context.Context, q *placementv1.TransferLeaderRequest,
) (*placementv1.TransferLeaderResponse, error) {
	m := a.Maps.Get()
	if m == nil {
		return nil, a.Peers.NoClusterError()
	}
	s := placement.ShardByID(m, q.Shard)
	if s == nil {
		return nil, status.Errorf(codes.NotFound, "shard: there is no shard %d; shards are 0 to %d",
			q.Shard, len(m.Shards)-1)
	}
	voter := false
	var hosts []string
	for _, r := range s.Replicas {
		// The map lists an incoming replica as a learner until the whole replica move (its operator) ends. It may
		// already be a voter, which only the shard's leader knows.
		voter = voter || (r.Node == q.ToNode && (!r.Learner || placement.OperatorOf(m, s.Id) != nil))
		hosts = append(hosts, placement.NodeName(m, r.Node))
	}
	if !voter {
		return nil, status.Errorf(codes.InvalidArgument, "to_node: %s has no voter of shard %d; its replicas are on %s",
			placement.NodeName(m, q.ToNode), q.Shard, strings.Join(hosts, ", "))
	}
	// A forwarded call has been checked, or comes from the placement driver.
	if to := placement.NodeByID(m, q.ToNode); !placement.Active(to) && !directory.IsForwarded(ctx) {
		return nil, status.Errorf(codes.InvalidArgument, "to_node: %s is %s, so it must not lead shards; see mortise "+
			"node undrain", to.Name, placement.StateName(to))
	}
	lead := a.Leaders.Get(shard.ID(q.Shard))
	if lead.Leader == a.Member().Node {
		return a.Member().Workers.TransferLeader(ctx, q)
	}
	if directory.IsForwarded(ctx) {
		return nil, status.Errorf(codes.Unavailable, "shard %d is changing leaders; try again", q.Shard)
	}
	to := placement.NodeByID(m, uint64(lead.Leader))
	if to == nil {
		// The leader is unknown here; forward to another node that hosts the shard.
		for _, r := range s.Replicas {
			if worker.NodeID(r.Node) != a.Member().Node {
				to = placement.NodeByID(m, r.Node)
				break
			}
		}
	}
	if to == nil {
		return nil, status.Errorf(codes.Unavailable, "shard %d has no leader; try again", q.Shard)
	}
	ctx = directory.MarkForwarded(ctx)
	return placementv1.NewPlacementServiceClient(a.Peers.Conn(to)).TransferLeader(ctx, q)
}
