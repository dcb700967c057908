package host

import (
	"context"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// forwardedKey is the gRPC metadata key that marks a forwarded call. A call is forwarded at most once.
const forwardedKey = "mortise-forwarded"

func isForwarded(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, forwardedKey)) > 0
}

func markForwarded(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, forwardedKey, "1")
}

// callMetaLeader runs a request on the meta shard's leader. If that is this node, it uses localCall. Otherwise it
// forwards the request with remoteCall to all other nodes that host the meta shard; only the leader executes it.
func callMetaLeader[Q, R, C any](ctx context.Context, n *Node, q Q,
	localCall func(*driver.Driver, context.Context, Q) (R, error),
	client func(grpc.ClientConnInterface) C, remoteCall func(C, context.Context, Q, ...grpc.CallOption) (R, error),
) (zero R, _ error) {
	mb := n.member.Load()
	if mb == nil {
		return zero, n.peers.noClusterError()
	}
	if mb.driver.Leads() {
		return localCall(mb.driver, ctx, q)
	}
	err := status.Error(codes.Unavailable, "the meta shard has no leader: "+
		"placement is unavailable; mortise cluster status shows whether lock shards are affected")
	if isForwarded(ctx) {
		return zero, err
	}
	ctx = markForwarded(ctx)
	// Call all candidates in parallel, since a partitioned one blocks until the deadline. Reserve a fifth of the
	// remaining time, so that the client gets an explanation instead of a timeout.
	var cancel context.CancelFunc
	if end, ok := ctx.Deadline(); ok {
		ctx, cancel = context.WithDeadline(ctx, end.Add(-time.Until(end)/5))
	} else {
		ctx, cancel = context.WithCancel(ctx)
	}
	defer cancel()
	type result struct {
		v   R
		err error
	}
	nodes := slices.DeleteFunc(slices.Clone(placement.ShardByID(n.maps.get(), 0).GetReplicas()),
		func(r *placementv1.Replica) bool { return r.Node == uint64(mb.node) })
	results := make(chan result, len(nodes))
	for _, to := range nodes {
		go func() {
			v, e := remoteCall(client(n.peers.connByID(to.Node)), ctx, q)
			results <- result{v, e}
		}()
	}
	for range nodes {
		select {
		case a := <-results:
			if ctx.Err() == nil && status.Code(a.err) != codes.Unavailable {
				return a.v, a.err
			}
		case <-ctx.Done():
			return zero, status.Error(codes.Unavailable, "the meta shard has no leader that this node can reach: "+
				"most likely nothing was changed; mortise cluster status shows whether lock shards are affected")
		}
	}
	return zero, err
}

type placementClient = placementv1.PlacementServiceClient

// callDriver is callMetaLeader for the methods of PlacementService.
func callDriver[Q, R any](ctx context.Context, n *Node, q Q,
	localCall func(*driver.Driver, context.Context, Q) (R, error),
	remoteCall func(placementClient, context.Context, Q, ...grpc.CallOption) (R, error),
) (R, error) {
	return callMetaLeader(ctx, n, q, localCall, placementv1.NewPlacementServiceClient, remoteCall)
}

// PlacementStatus implements PlacementService.
func (a placementService) PlacementStatus(
	ctx context.Context, q *placementv1.PlacementStatusRequest,
) (*placementv1.PlacementStatusResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).PlacementStatus, placementClient.PlacementStatus)
}

// Loads implements PlacementService.
func (a placementService) Loads(ctx context.Context, q *placementv1.LoadsRequest) (*placementv1.LoadsResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).Loads, placementClient.Loads)
}

// SetNodeState implements PlacementService.
func (a placementService) SetNodeState(
	ctx context.Context, q *placementv1.SetNodeStateRequest,
) (*placementv1.SetNodeStateResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).SetNodeState, placementClient.SetNodeState)
}

// UpdateSettings implements PlacementService.
func (a placementService) UpdateSettings(
	ctx context.Context, q *placementv1.UpdateSettingsRequest,
) (*placementv1.UpdateSettingsResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).UpdateSettings, placementClient.UpdateSettings)
}

// UpdateBalance implements PlacementService.
func (a placementService) UpdateBalance(
	ctx context.Context, q *placementv1.UpdateBalanceRequest,
) (*placementv1.UpdateBalanceResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).UpdateBalance, placementClient.UpdateBalance)
}

// MoveReplica implements PlacementService.
func (a placementService) MoveReplica(
	ctx context.Context, q *placementv1.MoveReplicaRequest,
) (*placementv1.MoveReplicaResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).MoveReplica, placementClient.MoveReplica)
}

// CancelOperator implements PlacementService.
func (a placementService) CancelOperator(
	ctx context.Context, q *placementv1.CancelOperatorRequest,
) (*placementv1.CancelOperatorResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).CancelOperator, placementClient.CancelOperator)
}

// PlanBalance implements PlacementService.
func (a placementService) PlanBalance(
	ctx context.Context, q *placementv1.PlanBalanceRequest,
) (*placementv1.PlanBalanceResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).PlanBalance, placementClient.PlanBalance)
}

// ApplyPlan implements PlacementService.
func (a placementService) ApplyPlan(
	ctx context.Context, q *placementv1.ApplyPlanRequest,
) (*placementv1.ApplyPlanResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).ApplyPlan, placementClient.ApplyPlan)
}

// StartMigration implements PlacementService.
func (a placementService) StartMigration(
	ctx context.Context, q *placementv1.StartMigrationRequest,
) (*placementv1.StartMigrationResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).StartMigration, placementClient.StartMigration)
}

// SetPin implements PlacementService.
func (a placementService) SetPin(
	ctx context.Context, q *placementv1.SetPinRequest,
) (*placementv1.SetPinResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).SetPin, placementClient.SetPin)
}

// RemovePin implements PlacementService.
func (a placementService) RemovePin(
	ctx context.Context, q *placementv1.RemovePinRequest,
) (*placementv1.RemovePinResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).RemovePin, placementClient.RemovePin)
}

// RemoveRegion implements PlacementService.
func (a placementService) RemoveRegion(
	ctx context.Context, q *placementv1.RemoveRegionRequest,
) (*placementv1.RemoveRegionResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).RemoveRegion, placementClient.RemoveRegion)
}

// FinalizeUpgrade implements PlacementService.
func (a placementService) FinalizeUpgrade(
	ctx context.Context, q *placementv1.FinalizeUpgradeRequest,
) (*placementv1.FinalizeUpgradeResponse, error) {
	return callDriver(ctx, a.n, q, func(d *driver.Driver, ctx context.Context,
		q *placementv1.FinalizeUpgradeRequest) (*placementv1.FinalizeUpgradeResponse, error) {
		st, err := a.ClusterStatus(ctx, nil)
		if err != nil {
			return nil, err
		}
		return d.FinalizeUpgrade(ctx, q, st)
	}, placementClient.FinalizeUpgrade)
}

// ListPins implements PlacementService.
func (a placementService) ListPins(
	ctx context.Context, q *placementv1.ListPinsRequest,
) (*placementv1.ListPinsResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).ListPins, placementClient.ListPins)
}

// PromotePin implements PlacementService.
func (a placementService) PromotePin(
	ctx context.Context, q *placementv1.PromotePinRequest,
) (*placementv1.PromotePinResponse, error) {
	return callDriver(ctx, a.n, q, (*driver.Driver).PromotePin, placementClient.PromotePin)
}
