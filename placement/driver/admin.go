package driver

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// RequestOf returns the admin's request that a call belongs to.
func RequestOf(ctx context.Context) placement.Request {
	id, seen := rpc.IncomingRequest(ctx)
	return placement.Request{ID: id, Seen: seen}
}

// begin admits an admin's call, which must name its actor. It returns the current map, and the record of the change
// that an earlier attempt of the call has made, or nil. That change usually invalidates the call's own preconditions.
func (d *Driver) begin(
	ctx context.Context, actor, reason string,
) (m *placementv1.Map, earlier *placementv1.AppliedRequest, err error) {
	if err := CheckActor(actor, reason); err != nil {
		return nil, nil, err
	}
	err = d.withTerm(func(lt *leaderTerm) error {
		m = lt.ctl.Map
		return nil
	})
	return m, RequestOf(ctx).Applied(m), err
}

// CheckActor returns INVALID_ARGUMENT unless a request has valid audit fields.
func CheckActor(actor, reason string) error {
	if actor == "" {
		return status.Error(codes.InvalidArgument, "actor must not be empty")
	}
	return ErrorOf(placement.CheckActor(actor, reason))
}

// ErrorOf converts the rejection of a placement command, which may be nil, to a gRPC error.
func ErrorOf(rejection error) error {
	switch {
	case rejection == nil:
		return nil
	case placement.IsConflict(rejection):
		return status.Error(codes.Aborted, rejection.Error())
	}
	return status.Error(codes.InvalidArgument, rejection.Error())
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
	if err := placement.CheckActor(q.Actor, q.Reason); err != nil {
		return nil, ErrorOf(err)
	}
	m, err := d.env.Propose(ctx, q)
	if err != nil {
		return nil, err
	}
	name := placement.NodeByID(m, q.Node).GetName() // an absent node is gone once it is decommissioned
	state := strings.ToLower(strings.TrimPrefix(q.State.String(), "NODE_STATE_"))
	d.recordAction(nil, 0, q.Actor, fmt.Sprintf("set node %s to %s", cmp.Or(name, fmt.Sprint(q.Node)), state),
		q.Reason)
	return &placementv1.SetNodeStateResponse{MapGeneration: m.Generation}, nil
}

// MoveReplica starts an operator that moves a replica to another node.
func (d *Driver) MoveReplica(
	ctx context.Context, q *placementv1.MoveReplicaRequest,
) (*placementv1.MoveReplicaResponse, error) {
	m, earlier, err := d.begin(ctx, q.Actor, q.Reason)
	if err != nil {
		return nil, err
	}
	if earlier != nil {
		return &placementv1.MoveReplicaResponse{Operator: earlier.Operator}, nil
	}
	s := placement.ShardByID(m, q.Shard)
	if s == nil {
		return nil, status.Errorf(codes.InvalidArgument, "shard: there is no shard %d", q.Shard)
	}
	old := placement.ReplicaOn(s, q.FromNode)
	if old == nil {
		return nil, status.Errorf(codes.InvalidArgument, "from_node: %s has no replica of shard %d",
			placement.NodeName(m, q.FromNode), q.Shard)
	}
	m, err = d.env.Propose(ctx, &placementv1.BeginMoveCommand{
		Shard: q.Shard, Leave: []uint64{old.Id}, Join: []uint64{q.ToNode}, Reason: q.Reason,
		Actor: q.Actor, StartedUnixMs: unixMS(),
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
	if _, err := d.env.Propose(ctx, q); err != nil {
		return nil, err
	}
	d.recordAction(nil, q.Operator, "", "canceled the operator", q.Reason)
	return &placementv1.CancelOperatorResponse{}, nil
}

// Join adds a node to the map and returns its ID. It is idempotent by the request's nonce. A request with the name of a
// lost node replaces that node; it fails with FAILED_PRECONDITION until [planner.CheckRejoin] allows that.
func (d *Driver) Join(ctx context.Context, q *nodev1.JoinRequest) (*nodev1.JoinResponse, error) {
	add := &placementv1.AddNodeCommand{Node: q.Node}
	err := d.withTerm(func(lt *leaderTerm) (err error) {
		state := lt.ctl.Executor.ClusterState(d.env.Now(), lt.ctl.Map, lt.ctl.Loads)
		add.Replaces, err = planner.CheckRejoin(state, q.Node)
		if err != nil {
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
	n, reason := placement.NodeByNonce(m, q.Node.JoinNonce), ""
	if add.Replaces != 0 {
		reason = fmt.Sprintf("its data directory was empty, so it replaces node %d", add.Replaces)
	}
	d.recordAction(nil, 0, "node "+n.GetName(), fmt.Sprintf("has joined as node %d, in region %s, zone %q",
		n.GetId(), n.GetRegion(), n.GetZone()), reason)
	return &nodev1.JoinResponse{Node: n.GetId(), Map: m}, nil
}

// tokenBound returns the Bound of a recovery or a promotion that is proposed now.
func (d *Driver) tokenBound(ctx context.Context) (*placementv1.TokenBound, error) {
	st, err := d.env.ClusterStatus(ctx, nil)
	if err != nil {
		return nil, err
	}
	highestCounter, now := placement.TokenEvidence(st)
	return placement.NextTokenBound(st.Map, highestCounter, now), nil
}

// RecoverShards records the recovery of lock shards in the map. The caller must have verified that they have
// lost their quorum.
func (d *Driver) RecoverShards(
	ctx context.Context, q *placementv1.RecoverShardsRequest,
) (*placementv1.RecoverShardsResponse, error) {
	bound, err := d.tokenBound(ctx)
	if err != nil {
		return nil, err
	}
	r := new(placementv1.RecoverShardsResponse)
	for _, s := range q.Survivors {
		m, err := d.env.Propose(ctx, &placementv1.RecoverShardCommand{
			Shard: s.Shard, Replica: s.Replica, UnixUs: time.Now().UnixMicro(), Bound: bound,
		})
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
