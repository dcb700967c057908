package driver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// checkActor validates a request's audit fields.
func checkActor(actor, reason string, required bool) error {
	err := placement.CheckActor(actor, reason)
	if err == nil && required && actor == "" {
		err = &placement.RuleError{Field: "actor", Rule: "must not be empty"}
	}
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	return nil
}

// recordAction records an admin's action as a placement event.
func (d *Driver) recordAction(shard *uint32, operator uint64, actor, text, reason string) {
	if reason != "" {
		text += ": " + reason
	}
	_ = d.withTerm(func(lt *leaderTerm) error {
		lt.recordEvent(shard, operator, cmp.Or(actor, "an admin")+" "+text)
		return nil
	})
}

// SetNodeState drains, decommissions or reactivates a node.
func (d *Driver) SetNodeState(
	ctx context.Context, q *placementv1.SetNodeStateRequest,
) (*placementv1.SetNodeStateResponse, error) {
	if err := checkActor(q.Actor, q.Reason, false); err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, placement.SetNodeState{Node: q.Node, State: q.State})
	if err != nil {
		return nil, err
	}
	state := strings.ToLower(strings.TrimPrefix(q.State.String(), "NODE_STATE_"))
	d.recordAction(nil, 0, q.Actor, fmt.Sprintf("set node %s to %s", placement.NodeByID(m, q.Node).GetName(), state),
		q.Reason)
	return &placementv1.SetNodeStateResponse{MapGeneration: m.Generation}, nil
}

// UpdateBalance changes the balancer settings that are set in the request.
func (d *Driver) UpdateBalance(
	ctx context.Context, q *placementv1.UpdateBalanceRequest,
) (*placementv1.UpdateBalanceResponse, error) {
	wide := func(v *uint32) *uint64 {
		if v == nil {
			return nil
		}
		return new(uint64(*v))
	}
	m, err := d.env.Propose(ctx, placement.UpdateBalance{
		PausedBy: q.PausedBy, PauseReason: q.PauseReason, ReplaceAfterMS: q.ReplaceAfterMs,
		MaxIncomingPerNode: wide(q.MaxIncomingPerNode), MaxOperators: wide(q.MaxOperators),
		Replicas: wide(q.Replicas),
	})
	if err != nil {
		return nil, err
	}
	switch {
	case q.PausedBy == nil:
	case *q.PausedBy == "":
		d.recordAction(nil, 0, "", "resumed the balancer", "")
	default:
		d.recordAction(nil, 0, *q.PausedBy, "paused the balancer", q.GetPauseReason())
	}
	return &placementv1.UpdateBalanceResponse{Balance: balanceSettings(m)}, nil
}

// MoveReplica starts an operator that moves a replica to another node.
func (d *Driver) MoveReplica(
	ctx context.Context, q *placementv1.MoveReplicaRequest,
) (*placementv1.MoveReplicaResponse, error) {
	if err := checkActor(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	m, _ := d.env.Map()
	s := placement.ShardByID(m, q.Shard)
	if s == nil {
		return nil, status.Errorf(codes.InvalidArgument, "shard: there is no shard %d", q.Shard)
	}
	i := slices.IndexFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == q.FromNode })
	if i < 0 {
		return nil, status.Errorf(codes.InvalidArgument, "from_node: %s has no replica of shard %d",
			placement.NodeName(m, q.FromNode), q.Shard)
	}
	m, err := d.env.Propose(ctx, placement.BeginMove{
		Shard: q.Shard, Leave: []uint64{s.Replicas[i].Id}, Join: []uint64{q.ToNode}, Reason: q.Reason,
		Actor: q.Actor, StartedUnixMS: unixMS(),
	})
	if err != nil {
		return nil, err
	}
	op := placement.OperatorOf(m, q.Shard)
	d.recordAction(&q.Shard, op.GetId(), q.Actor, fmt.Sprintf("started moving a replica from node %s to node %s",
		placement.NodeName(m, q.FromNode), placement.NodeName(m, q.ToNode)), q.Reason)
	return &placementv1.MoveReplicaResponse{Operator: op.GetId()}, nil
}

// CancelOperator cancels an operator or a migration.
func (d *Driver) CancelOperator(
	ctx context.Context, q *placementv1.CancelOperatorRequest,
) (*placementv1.CancelOperatorResponse, error) {
	if _, err := d.env.Propose(ctx, placement.CancelOperator{Operator: q.Operator, Reason: q.Reason}); err != nil {
		return nil, err
	}
	d.recordAction(nil, q.Operator, "", "canceled the operator", q.Reason)
	return &placementv1.CancelOperatorResponse{}, nil
}

// Join adds a node to the map and returns its ID. It is idempotent by the request's nonce. A request with the name of a
// lost node replaces that node; it fails with FAILED_PRECONDITION until [planner.CheckRejoin] allows that.
func (d *Driver) Join(ctx context.Context, q *nodev1.JoinRequest) (*nodev1.JoinResponse, error) {
	add := placement.AddNode{
		Nonce: q.Nonce, Name: q.Name, Address: q.Address, HTTPAddress: q.HttpAddress,
		GatewayAddress: q.GatewayAddress, Region: q.Region, Zone: q.Zone,
	}
	err := d.withTerm(func(lt *leaderTerm) (err error) {
		state := lt.ctl.Executor.ClusterState(d.env.Now(), lt.ctl.Map, lt.ctl.Loads)
		if add.Replaces, err = planner.CheckRejoin(state, add); err != nil {
			return status.Error(codes.FailedPrecondition, err.Error())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, add)
	if err != nil {
		return nil, err
	}
	n, reason := placement.NodeByNonce(m, q.Nonce), ""
	if add.Replaces != 0 {
		reason = fmt.Sprintf("its data directory was empty, so it replaces node %d", add.Replaces)
	}
	d.recordAction(nil, 0, "node "+n.GetName(), fmt.Sprintf("has joined as node %d, in region %s, zone %q",
		n.GetId(), n.GetRegion(), n.GetZone()), reason)
	return &nodev1.JoinResponse{Node: n.GetId(), Map: m}, nil
}

// RecoverShards records the recovery of lock shards in the map. The caller must have verified that they have
// lost their quorum.
func (d *Driver) RecoverShards(
	ctx context.Context, q *placementv1.RecoverShardsRequest,
) (*placementv1.RecoverShardsResponse, error) {
	r := new(placementv1.RecoverShardsResponse)
	for _, s := range q.Survivors {
		m, err := d.env.Propose(ctx, placement.RecoverShard{Shard: s.Shard, Replica: s.Replica})
		if err != nil {
			return nil, err
		}
		r.MapGeneration = m.Generation
		on := placement.NodeByID(m, placement.ShardByID(m, s.Shard).Replicas[0].Node)
		d.recordAction(&s.Shard, 0, q.Actor, fmt.Sprintf("recovered the shard from its replica on %s; entries "+
			"stored only on the lost replicas are lost", on.GetName()), q.Reason)
	}
	return r, nil
}
