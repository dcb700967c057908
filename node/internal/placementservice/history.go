package placementservice

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/observe/history"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/placement"
)

type placementClient = placementv1.PlacementServiceClient

// clusterHistory is a history.Ring that is safe for concurrent use. The health monitor fills it, so each node with a
// replica of the meta shard has its own copy.
type clusterHistory struct {
	mu   sync.Mutex
	ring history.Ring
}

func (h *clusterHistory) add(now time.Time, st *placementv1.ClusterStatusResponse) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ring.Add(now, st)
}

// GetHistory implements PlacementService.
func (a *Service) GetHistory(
	ctx context.Context, q *placementv1.GetHistoryRequest,
) (*placementv1.GetHistoryResponse, error) {
	return readHistory(ctx, a, q, placementClient.GetHistory, func(r *history.Ring) *placementv1.GetHistoryResponse {
		return r.Query(time.Now(), a.Maps.Get(), q)
	})
}

// ListLosses implements PlacementService.
func (a *Service) ListLosses(
	ctx context.Context, q *placementv1.ListLossesRequest,
) (*placementv1.ListLossesResponse, error) {
	return readHistory(ctx, a, q, placementClient.ListLosses, func(r *history.Ring) *placementv1.ListLossesResponse {
		return &placementv1.ListLossesResponse{Losses: r.Losses(q.Prefix)}
	})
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
