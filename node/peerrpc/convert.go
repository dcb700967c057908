// Package peerrpc holds the I/O-free logic of the unary calls between nodes. It converts between PeerService
// messages and the types of node/worker and placement/executor. It also routes migration steps, the commands
// that a migration's source sends to its destination shard, to that shard's leader. Both node/host and the
// simulator use it.
package peerrpc

import (
	"errors"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/executor"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// NotLeader returns FAILED_PRECONDITION with hint as a detail, for a call that only a shard's leader can serve.
func NotLeader(hint *nodev1.LeaderHint) error {
	st := status.Newf(codes.FailedPrecondition, "this node does not lead shard %d; node %d does", hint.Shard, hint.Node)
	if hint.Node == 0 {
		st = status.Newf(codes.FailedPrecondition, "this node does not lead shard %d; the leader is unknown",
			hint.Shard)
	}
	if with, err := st.WithDetails(hint); err == nil {
		st = with
	}
	return st.Err()
}

// LeaderHint returns the leader's node ID from a NotLeader error, or 0.
func LeaderHint(err error) uint64 {
	for _, d := range status.Convert(err).Details() {
		if hint, ok := d.(*nodev1.LeaderHint); ok {
			return hint.Node
		}
	}
	return 0
}

// SetMembersInput converts a request to the worker input with the given call ID.
func SetMembersInput(id uint64, q *nodev1.SetMembersRequest) worker.SetMembers {
	in := worker.SetMembers{ID: id, Shard: shard.ID(q.Shard), Configuration: q.Configuration}
	for _, m := range q.Members {
		in.Members = append(in.Members, worker.Peer{
			Replica: m.GetId(), Node: worker.NodeID(m.GetNode()), Learner: m.GetLearner(),
		})
	}
	return in
}

// SetMembersResponse converts a worker's result for q to a response or a gRPC error.
func SetMembersResponse(q *nodev1.SetMembersRequest, res worker.MembersSet) (*nodev1.SetMembersResponse, error) {
	switch {
	case errors.Is(res.Err, worker.ErrNotLeader):
		return nil, NotLeader(&nodev1.LeaderHint{Shard: q.Shard, Term: res.Term, Node: uint64(res.Leader)})
	case res.Err != nil:
		return nil, status.Error(codes.Unavailable, res.Err.Error())
	}
	r := &nodev1.SetMembersResponse{
		Joint: res.Joint, Converged: res.Settled, LeaderNode: uint64(res.Leader), Term: res.Term,
		RejectReason: res.Rejected, Configuration: res.Configuration,
	}
	for _, m := range res.Members {
		r.Members = append(r.Members, &nodev1.MemberStatus{
			Replica: m.Replica, Node: uint64(m.Node), Voter: m.Voter, Learner: m.Learner,
			Replicating: m.Replicating, Active: m.Active, Match: m.Match, LagEntries: m.Lag,
			NeedsSnapshot: m.NeedsSnapshot,
		})
	}
	return r, nil
}

// DriveMigrationInput converts a migration to an input for the source shard's worker. id identifies the call.
func DriveMigrationInput(id uint64, m *placementv1.Migration) worker.DriveMigration {
	leading, other := placement.LeadingShard(m)
	return worker.DriveMigration{
		ID: id, Shard: shard.ID(leading), Migration: m.GetId(), To: shard.ID(other),
		Names: placement.DecodeSelectors(m.GetNames()), Stop: m.GetCancelReason() != "",
		Remote: m.GetKind() == placementv1.MigrationKind_MIGRATION_KIND_HOME, Abandon: m.GetRecoveringShard() != 0,
	}
}

// DriveMigrationResponse converts a worker's result for m to a response or a gRPC error.
func DriveMigrationResponse(
	m *placementv1.Migration, res worker.MigrationProgress,
) (*nodev1.DriveMigrationResponse, error) {
	switch leading, _ := placement.LeadingShard(m); {
	case errors.Is(res.Err, worker.ErrNotLeader):
		return nil, NotLeader(&nodev1.LeaderHint{Shard: leading, Term: res.Term, Node: uint64(res.Leader)})
	case res.Err != nil:
		return nil, status.Error(codes.Unavailable, res.Err.Error())
	case leading == m.GetToShard(): // the names that the destination lacks are those that have not moved
		res.Moved = shard.WithoutAll(placement.DecodeSelectors(m.GetNames()), res.Moved)
	}
	return &nodev1.DriveMigrationResponse{
		LeaderNode: uint64(res.Leader), Term: res.Term, Moved: placement.EncodeSelectors(res.Moved),
		Completed: res.Completed, NamesMoved: res.NamesMoved, Names: res.NamesTotal, BlockedOn: res.BlockedReason,
		ExceededLimit: res.ExceededLimit,
	}, nil
}

// EffectResult converts the outcome of the [executor.Effect] with the given ID to an executor.Response. Only
// the responses to SetMembers and DriveMigration carry data; any other response value is ignored.
func EffectResult(id uint64, response any, err error) executor.Response {
	if err != nil {
		return executor.Response{ID: id, Err: status.Convert(err).Message(), Leader: LeaderHint(err)}
	}
	res := executor.Response{ID: id}
	switch r := response.(type) {
	case *nodev1.SetMembersResponse:
		g := &executor.Group{
			Leader: r.LeaderNode, Joint: r.Joint, Settled: r.Converged, Rejected: r.RejectReason,
			Configuration: r.Configuration,
		}
		for _, m := range r.Members {
			g.Members = append(g.Members, executor.Member{
				Replica: m.Replica, Node: m.Node, Voter: m.Voter, Replicating: m.Replicating, Active: m.Active,
				Match: m.Match, Lag: m.LagEntries,
			})
		}
		res.Group = g
	case *nodev1.DriveMigrationResponse:
		res.Migration = &executor.MigrationStatus{
			Leader: r.LeaderNode, Moved: r.Moved, Completed: r.Completed, NamesMoved: r.NamesMoved, NamesTotal: r.Names,
			BlockedOn: r.BlockedOn, ExceededLimit: r.ExceededLimit,
		}
	}
	return res
}

// EncodeStep converts a migration step to a request.
func EncodeStep(clusterID string, s worker.MigrationStep) *nodev1.MigrationStepRequest {
	b := shard.Batch{Commands: []shard.Command{{Kind: s.Kind, Migration: s.Migration}}}
	return &nodev1.MigrationStepRequest{ClusterId: clusterID, Shard: uint32(s.Shard), Command: b.AppendTo(nil)}
}

// DecodeStep is the inverse of EncodeStep. It returns INVALID_ARGUMENT for any command that a source shard may not
// send.
func DecodeStep(q *nodev1.MigrationStepRequest) (worker.MigrationStep, error) {
	b, err := shard.DecodeBatch(q.Command)
	if err != nil || len(b.Commands) != 1 || !worker.IsMigrationStep(b.Commands[0].Kind) {
		return worker.MigrationStep{}, status.Errorf(codes.InvalidArgument,
			"command must be exactly one migration step in a supported format (decode error: %v)", err)
	}
	return worker.MigrationStep{
		Shard: shard.ID(q.Shard), Kind: b.Commands[0].Kind, Migration: b.Commands[0].Migration,
	}, nil
}

// EncodeStepResult converts the destination shard's result for a migration step to a response or a gRPC
// error.
func EncodeStepResult(id shard.ID, d worker.MigrationStepDone) (*nodev1.MigrationStepResponse, error) {
	switch {
	case errors.Is(d.Err, worker.ErrNotLeader):
		return nil, NotLeader(&nodev1.LeaderHint{Shard: uint32(id), Node: uint64(d.Leader)})
	case errors.Is(d.Err, worker.ErrOverloaded):
		return nil, status.Error(codes.ResourceExhausted, d.Err.Error())
	case d.Err != nil:
		return nil, status.Error(codes.Unavailable, d.Err.Error())
	}
	m := d.Result.Migration
	return &nodev1.MigrationStepResponse{
		Status: uint32(d.Result.Status), Generation: m.Generation, Span: uint32(m.SpanState), Read: m.ExportIndex,
		Chunks: m.Chunks, LimitName: d.Result.LimitName, LimitValue: d.Result.LimitValue,
	}, nil
}

// DecodeStepResult is the inverse of EncodeStepResult. Transport errors become worker.ErrOutcomeUnknown.
func DecodeStepResult(r *nodev1.MigrationStepResponse, err error) worker.MigrationStepDone {
	switch status.Code(err) {
	case codes.OK:
		return worker.MigrationStepDone{
			Result: shard.Result{
				Status: shard.Status(r.Status), LimitName: r.LimitName, LimitValue: r.LimitValue,
				Migration: &shard.MigrationResult{
					Generation: r.Generation, SpanState: shard.SpanState(r.Span), ExportIndex: r.Read, Chunks: r.Chunks,
				},
			},
		}
	case codes.FailedPrecondition:
		return worker.MigrationStepDone{Err: worker.ErrNotLeader, Leader: worker.NodeID(LeaderHint(err))}
	case codes.ResourceExhausted:
		return worker.MigrationStepDone{Err: worker.ErrOverloaded}
	}
	return worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown}
}
