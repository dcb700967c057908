package host

import (
	"context"
	"time"

	"github.com/mortise-lock/mortise/node/driver"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// atDriver answers a call here if this node leads the meta shard, and passes it on
// to those that may otherwise, of which only the leader acts. A call that was passed on
// goes no further.
func atDriver[Q, R, C any](ctx context.Context, n *Node, q Q, here func(*driver.Driver, context.Context, Q) (R, error),
	client func(grpc.ClientConnInterface) C, there func(C, context.Context, Q, ...grpc.CallOption) (R, error)) (none R, _ error) {
	r := n.running.Load()
	if r == nil {
		return none, n.noCluster()
	}
	if r.driver.Leads() {
		return here(r.driver, ctx, q)
	}
	err := status.Error(codes.Unavailable, "the meta shard has no settled leader just now: "+
		"placement is unavailable; mortise cluster status shows whether lock shards are affected")
	if md, _ := metadata.FromIncomingContext(ctx); len(md.Get(hopKey)) > 0 {
		return none, err
	}
	ctx = metadata.AppendToOutgoingContext(ctx, hopKey, "1")
	// One that is cut off keeps its answer back for as long as it is waited for: the
	// others are asked beside it, and the caller is told why before its time is over.
	var cancel context.CancelFunc
	if end, ok := ctx.Deadline(); ok {
		ctx, cancel = context.WithDeadline(ctx, end.Add(-time.Until(end)/5))
	} else {
		ctx, cancel = context.WithCancel(ctx)
	}
	defer cancel()
	type answer struct {
		v   R
		err error
	}
	nodes := n.metaNodes()
	answers := make(chan answer, len(nodes))
	for _, to := range nodes {
		go func() {
			v, e := there(client(n.peers.get(n.addressOf(to))), ctx, q)
			answers <- answer{v, e}
		}()
	}
	for range nodes {
		select {
		case a := <-answers:
			if ctx.Err() == nil && status.Code(a.err) != codes.Unavailable {
				return a.v, a.err
			}
		case <-ctx.Done():
			return none, status.Error(codes.Unavailable, "the meta shard has no settled leader that answers from here: "+
				"most likely nothing was changed; mortise cluster status shows whether lock shards are affected")
		}
	}
	return none, err
}

// metaNodes are the other nodes that may lead the meta shard.
func (n *Node) metaNodes() (nodes []*placementv1.Node) {
	m, _ := n.watchMap()
	for _, r := range m.GetShards()[0].Replicas {
		if r.Node != uint64(n.running.Load().node) {
			nodes = append(nodes, nodeOf(m, r.Node))
		}
	}
	return nodes
}

// PlacementStatus implements PlacementService.
func (a admin) PlacementStatus(ctx context.Context, q *placementv1.PlacementStatusRequest) (*placementv1.PlacementStatusResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).PlacementStatus, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.PlacementStatus)
}

// Loads implements PlacementService.
func (a admin) Loads(ctx context.Context, q *placementv1.LoadsRequest) (*placementv1.LoadsResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).Loads, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.Loads)
}

// SetNodeState implements PlacementService.
func (a admin) SetNodeState(ctx context.Context, q *placementv1.SetNodeStateRequest) (*placementv1.SetNodeStateResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).SetNodeState, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.SetNodeState)
}

// UpdateBalance implements PlacementService.
func (a admin) UpdateBalance(ctx context.Context, q *placementv1.UpdateBalanceRequest) (*placementv1.UpdateBalanceResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).UpdateBalance, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.UpdateBalance)
}

// MoveReplica implements PlacementService.
func (a admin) MoveReplica(ctx context.Context, q *placementv1.MoveReplicaRequest) (*placementv1.MoveReplicaResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).MoveReplica, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.MoveReplica)
}

// CancelOperator implements PlacementService.
func (a admin) CancelOperator(ctx context.Context, q *placementv1.CancelOperatorRequest) (*placementv1.CancelOperatorResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).CancelOperator, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.CancelOperator)
}

// PlanBalance implements PlacementService.
func (a admin) PlanBalance(ctx context.Context, q *placementv1.PlanBalanceRequest) (*placementv1.PlanBalanceResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).PlanBalance, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.PlanBalance)
}

// ApplyPlan implements PlacementService.
func (a admin) ApplyPlan(ctx context.Context, q *placementv1.ApplyPlanRequest) (*placementv1.ApplyPlanResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).ApplyPlan, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.ApplyPlan)
}

// StartMigration implements PlacementService.
func (a admin) StartMigration(ctx context.Context, q *placementv1.StartMigrationRequest) (*placementv1.StartMigrationResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).StartMigration, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.StartMigration)
}

// SetPin implements PlacementService.
func (a admin) SetPin(ctx context.Context, q *placementv1.SetPinRequest) (*placementv1.SetPinResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).SetPin, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.SetPin)
}

// RemovePin implements PlacementService.
func (a admin) RemovePin(ctx context.Context, q *placementv1.RemovePinRequest) (*placementv1.RemovePinResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).RemovePin, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.RemovePin)
}

// ListPins implements PlacementService.
func (a admin) ListPins(ctx context.Context, q *placementv1.ListPinsRequest) (*placementv1.ListPinsResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).ListPins, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.ListPins)
}

// PromotePin implements PlacementService.
func (a admin) PromotePin(ctx context.Context, q *placementv1.PromotePinRequest) (*placementv1.PromotePinResponse, error) {
	return atDriver(ctx, a.n, q, (*driver.Driver).PromotePin, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.PromotePin)
}
