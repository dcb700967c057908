package placementservice

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/observe/history"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/nodestatus"
	"github.com/mortise-lock/mortise/placement"
)

type placementClient = placementv1.PlacementServiceClient

// clusterHistory is a history.Ring that is safe for concurrent use. The health monitor fills it, so each node with a
// replica of the meta shard has its own copy.
type clusterHistory struct {
	mu   sync.Mutex
	ring history.Ring
	// merged has the nodes whose losses the ring has received since its last gap.
	merged map[uint64]bool
}

func (h *clusterHistory) add(now time.Time, st *placementv1.ClusterStatusResponse) {
	h.mu.Lock()
	defer h.mu.Unlock()
	gaps := h.ring.Gaps()
	h.ring.Add(now, st)
	if h.ring.Gaps() != gaps {
		clear(h.merged)
	}
}

// GetHistory implements PlacementService. If this node's history lacks a part of the period, as after a restart or a
// pause, it returns the history that covers the most.
func (a *Service) GetHistory(
	ctx context.Context, q *placementv1.GetHistoryRequest,
) (*placementv1.GetHistoryResponse, error) {
	now := time.Now()
	best, err := readHistory(ctx, a, q, placementClient.GetHistory,
		func(r *history.Ring) *placementv1.GetHistoryResponse { return r.Query(now, a.Maps.Get(), q) })
	if err != nil || directory.IsForwarded(ctx) {
		return best, err
	}
	longest := uint64(history.MaxAge.Milliseconds())
	period := time.Duration(min(cmp.Or(q.WindowMs, longest), longest)) * time.Millisecond
	// Two complete histories differ by up to a point's period, or by the phase of their samples.
	margin := max(period/100, 2*nodestatus.HealthInterval)
	if history.Coverage(best) < period-margin {
		for _, r := range askAll(ctx, a, a.otherMetaNodes(), q, placementClient.GetHistory) {
			if history.Coverage(r) > history.Coverage(best)+margin {
				best = r
			}
		}
	}
	return best, nil
}

// ListLosses implements PlacementService.
func (a *Service) ListLosses(
	ctx context.Context, q *placementv1.ListLossesRequest,
) (*placementv1.ListLossesResponse, error) {
	if a.hostsMetaShard() && !directory.IsForwarded(ctx) {
		a.history.mu.Lock()
		first := a.history.merged == nil
		a.history.mu.Unlock()
		if first {
			a.mergeLosses(ctx, nil)
		}
	}
	return readHistory(ctx, a, q, placementClient.ListLosses, func(r *history.Ring) *placementv1.ListLossesResponse {
		return r.Losses(q.Prefix)
	})
}

// mergeLosses copies the losses of the other nodes' histories, once after the start and once after each gap. It skips
// the nodes that are unreachable in st, which may be nil.
func (a *Service) mergeLosses(ctx context.Context, st *placementv1.ClusterStatusResponse) {
	h, nodes := &a.history, a.otherMetaNodes()
	h.mu.Lock()
	nodes = slices.DeleteFunc(nodes, func(id uint64) bool {
		down := func(n *placementv1.NodeStatus) bool { return n.Node == id && !n.Reachable }
		return h.merged[id] || slices.ContainsFunc(st.GetNodes(), down)
	})
	h.mu.Unlock()
	responses := askAll(ctx, a, nodes, new(placementv1.ListLossesRequest), placementClient.ListLosses)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.merged == nil {
		h.merged = map[uint64]bool{}
	}
	for i, r := range responses {
		if r != nil {
			h.ring.MergeLosses(r)
			h.merged[nodes[i]] = true
		}
	}
}

// otherMetaNodes returns the other nodes that keep a history. This node must belong to a cluster.
func (a *Service) otherMetaNodes() (nodes []uint64) {
	for _, r := range placement.ShardByID(a.Maps.Get(), 0).GetReplicas() {
		if r.Node != uint64(a.Member().Node) {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// askAll reads the histories of the nodes concurrently. The result is parallel to nodes, with nil for each failure.
func askAll[Q, R any](ctx context.Context, a *Service, nodes []uint64, q Q,
	remoteCall func(placementClient, context.Context, Q, ...grpc.CallOption) (*R, error),
) []*R {
	ctx, cancel := context.WithTimeout(directory.MarkForwarded(ctx), historyTimeout)
	defer cancel()
	responses := make([]*R, len(nodes))
	var wg sync.WaitGroup
	for i, id := range nodes {
		wg.Go(func() {
			responses[i], _ = remoteCall(placementv1.NewPlacementServiceClient(a.Peers.ConnByID(id)), ctx, q)
		})
	}
	wg.Wait()
	return responses
}

// historyTimeout bounds the wait for one other node's history.
const historyTimeout = time.Second

// readHistory reads this node's history, or if it keeps none, that of the first node that responds. The nodes are
// tried in a fixed order, because their histories differ slightly.
func readHistory[Q, R any](ctx context.Context, a *Service, q Q,
	remoteCall func(placementClient, context.Context, Q, ...grpc.CallOption) (R, error), read func(*history.Ring) R,
) (zero R, _ error) {
	if a.Member() == nil {
		return zero, a.Peers.NoClusterError()
	}
	if a.hostsMetaShard() {
		a.history.mu.Lock()
		defer a.history.mu.Unlock()
		return read(&a.history.ring), nil
	}
	if !directory.IsForwarded(ctx) {
		for _, r := range placement.ShardByID(a.Maps.Get(), 0).GetReplicas() {
			one, cancel := context.WithTimeout(directory.MarkForwarded(ctx), historyTimeout)
			resp, err := remoteCall(placementv1.NewPlacementServiceClient(a.Peers.ConnByID(r.Node)), one, q)
			cancel()
			if err == nil {
				return resp, nil
			}
		}
	}
	return zero, status.Error(codes.Unavailable,
		"the history is kept by the nodes with a replica of the meta shard, and none of them responded")
}
