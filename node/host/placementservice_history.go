package host

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/history"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type placementClient = placementv1.PlacementServiceClient

// A node's status repeats its last losses for several health intervals, so that a missed sample drops none.
const (
	maxRecentLosses = 64
	recentLossAge   = 6 * healthInterval
)

// lossLog has the last losses in the shards that this node leads. The zero value is empty. It is safe for concurrent
// use.
type lossLog struct {
	mu     sync.Mutex
	total  uint64
	recent []*placementv1.Loss // oldest first
}

// add takes ownership of the losses and sets their time.
func (l *lossLog) add(now time.Time, losses []*placementv1.Loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total += uint64(len(losses))
	for _, loss := range losses {
		loss.UnixMs = now.UnixMilli()
	}
	l.recent = append(l.recent, losses...)
	l.recent = slices.Delete(l.recent, 0, max(len(l.recent)-maxRecentLosses, 0))
}

// report returns the values of NodeActivity.losses and recent_losses.
func (l *lossLog) report(now time.Time) (total uint64, recent []*placementv1.Loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.recent) > 0 && now.Sub(time.UnixMilli(l.recent[0].UnixMs)) > recentLossAge {
		l.recent = l.recent[1:]
	}
	return l.total, slices.Clone(l.recent)
}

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
func (a placementService) GetHistory(
	ctx context.Context, q *placementv1.GetHistoryRequest,
) (*placementv1.GetHistoryResponse, error) {
	return readHistory(ctx, a.n, q, placementClient.GetHistory, func(r *history.Ring) *placementv1.GetHistoryResponse {
		return r.Query(time.Now(), a.n.maps.get(), q)
	})
}

// ListLosses implements PlacementService.
func (a placementService) ListLosses(
	ctx context.Context, q *placementv1.ListLossesRequest,
) (*placementv1.ListLossesResponse, error) {
	return readHistory(ctx, a.n, q, placementClient.ListLosses, func(r *history.Ring) *placementv1.ListLossesResponse {
		return &placementv1.ListLossesResponse{Losses: r.Losses(q.Prefix)}
	})
}

// historyTimeout bounds the wait for one other node's history.
const historyTimeout = time.Second

// readHistory reads this node's history, or if it keeps none, that of the first node that responds. The nodes are
// tried in a fixed order, because their histories differ slightly.
func readHistory[Q, R any](ctx context.Context, n *Node, q Q,
	remoteCall func(placementClient, context.Context, Q, ...grpc.CallOption) (R, error), read func(*history.Ring) R,
) (zero R, _ error) {
	if n.member.Load() == nil {
		return zero, n.peers.noClusterError()
	}
	if n.hostsMetaShard() {
		n.history.mu.Lock()
		defer n.history.mu.Unlock()
		return read(&n.history.ring), nil
	}
	if !isForwarded(ctx) {
		for _, r := range placement.ShardByID(n.maps.get(), 0).GetReplicas() {
			one, cancel := context.WithTimeout(markForwarded(ctx), historyTimeout)
			resp, err := remoteCall(placementv1.NewPlacementServiceClient(n.peers.connByID(r.Node)), one, q)
			cancel()
			if err == nil {
				return resp, nil
			}
		}
	}
	return zero, status.Error(codes.Unavailable,
		"the history is kept by the nodes with a replica of the meta shard, and none of them responded")
}
