package driver

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// author checks who asks and why.
func author(by, reason string, required bool) error {
	err := placement.CheckAuthor(by, reason)
	if err == nil && required && by == "" {
		err = &placement.RuleError{Field: "by", Rule: "must say who asks"}
	}
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	return nil
}

// told says what a person did.
func (d *Driver) told(shard *uint32, operator uint64, by, text, reason string) {
	if by == "" {
		by = "somebody"
	}
	if reason != "" {
		text += ": " + reason
	}
	_ = d.inOffice(func(o *office) error {
		o.event(shard, operator, by+" "+text)
		return nil
	})
}

// SetNodeState answers the call of that name.
func (d *Driver) SetNodeState(ctx context.Context, q *placementv1.SetNodeStateRequest) (*placementv1.SetNodeStateResponse, error) {
	if err := author(q.Actor, q.Reason, false); err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, placement.SetNodeState{Node: q.Node, State: q.State})
	if err != nil {
		return nil, err
	}
	state := strings.ToLower(strings.TrimPrefix(q.State.String(), "NODE_STATE_"))
	d.told(nil, 0, q.Actor, fmt.Sprintf("set node %s to %s", placement.NodeByID(m, q.Node).GetName(), state), q.Reason)
	return &placementv1.SetNodeStateResponse{MapGeneration: m.Generation}, nil
}

// UpdateBalance answers the call of that name.
func (d *Driver) UpdateBalance(ctx context.Context, q *placementv1.UpdateBalanceRequest) (*placementv1.UpdateBalanceResponse, error) {
	wide := func(v *uint32) *uint64 {
		if v == nil {
			return nil
		}
		return new(uint64(*v))
	}
	m, err := d.env.Propose(ctx, placement.UpdateBalance{PausedBy: q.PausedBy, PauseReason: q.PauseReason, ReplaceAfterMS: q.ReplaceAfterMs,
		IncomingPerNode: wide(q.MaxIncomingPerNode), OperatorsInAll: wide(q.MaxOperators), Replicas: wide(q.Replicas)})
	if err != nil {
		return nil, err
	}
	switch {
	case q.PausedBy == nil:
	case *q.PausedBy == "":
		d.told(nil, 0, "", "resumed the cluster's own changes", "")
	default:
		d.told(nil, 0, *q.PausedBy, "paused the cluster's own changes", q.GetPauseReason())
	}
	return &placementv1.UpdateBalanceResponse{Balance: settings(m)}, nil
}

// MoveReplica answers the call of that name.
func (d *Driver) MoveReplica(ctx context.Context, q *placementv1.MoveReplicaRequest) (*placementv1.MoveReplicaResponse, error) {
	if err := author(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	m, _ := d.env.Map()
	s := placement.ShardByID(m, q.Shard)
	if s == nil {
		return nil, status.Errorf(codes.InvalidArgument, "shard: there is no shard %d", q.Shard)
	}
	i := slices.IndexFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == q.FromNode })
	if i < 0 {
		return nil, status.Errorf(codes.InvalidArgument, "from_node: node %d has no replica of shard %d", q.FromNode, q.Shard)
	}
	m, err := d.env.Propose(ctx, placement.BeginMove{Shard: q.Shard, Leave: []uint64{s.Replicas[i].Id}, Join: []uint64{q.ToNode},
		Reason: q.Reason, By: q.Actor, StartedUnixMS: unixMS()})
	if err != nil {
		return nil, err
	}
	op := placement.OperatorOf(m, q.Shard)
	d.told(&q.Shard, op.GetId(), q.Actor, fmt.Sprintf("moves a replica from node %d to node %d", q.FromNode, q.ToNode), q.Reason)
	return &placementv1.MoveReplicaResponse{Operator: op.GetId()}, nil
}

// CancelOperator answers the call of that name.
func (d *Driver) CancelOperator(ctx context.Context, q *placementv1.CancelOperatorRequest) (*placementv1.CancelOperatorResponse, error) {
	if _, err := d.env.Propose(ctx, placement.CancelOperator{Operator: q.Operator, Reason: q.Reason}); err != nil {
		return nil, err
	}
	d.told(nil, q.Operator, "", "called the operator off", q.Reason)
	return &placementv1.CancelOperatorResponse{}, nil
}

// Join answers the call of that name.
func (d *Driver) Join(ctx context.Context, q *nodev1.JoinRequest) (*nodev1.JoinResponse, error) {
	m, err := d.env.Propose(ctx, placement.AddNode{Nonce: q.Nonce, Name: q.Name, Address: q.Address, HTTPAddress: q.HttpAddress,
		GatewayAddress: q.GatewayAddress, Region: q.Region, Zone: q.Zone})
	if err != nil {
		return nil, err
	}
	n := placement.NodeByNonce(m, q.Nonce)
	d.told(nil, 0, "node "+n.GetName(), fmt.Sprintf("has joined as node %d, in region %s, zone %q", n.GetId(), n.GetRegion(), n.GetZone()), "")
	return &nodev1.JoinResponse{Node: n.GetId(), Map: m}, nil
}
