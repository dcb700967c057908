// Package peerrpc holds the I/O-free logic of the unary calls between nodes. It converts the errors of a worker's calls
// to and from gRPC errors. It also encodes migration steps, the commands that a migration's source sends to its
// destination shard, and routes them to that shard's leader. Both node/host and the simulator use it.
package peerrpc

import (
	"errors"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/executor"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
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

// Error converts the error of a call to a shard, if any, to a gRPC error.
func Error(id shard.ID, r worker.CallResult) error {
	switch {
	case r.Err == nil:
		return nil
	case errors.Is(r.Err, worker.ErrNotLeader):
		return NotLeader(&nodev1.LeaderHint{Shard: uint32(id), Node: uint64(r.Leader)})
	case errors.Is(r.Err, worker.ErrOverloaded):
		return status.Error(codes.ResourceExhausted, r.Err.Error())
	}
	return status.Error(codes.Unavailable, r.Err.Error())
}

// EffectResult returns the executor's response for an effect that ended with err, which may be nil.
func EffectResult(r executor.Response, err error) executor.Response {
	if err != nil {
		return executor.Response{ID: r.ID, Err: status.Convert(err).Message(), Leader: LeaderHint(err)}
	}
	return r
}

// EncodeStep converts a migration step to a request.
func EncodeStep(clusterID string, c worker.Call) *nodev1.MigrationStepRequest {
	b := shard.Batch{Commands: []shard.Command{*c.Step}}
	return &nodev1.MigrationStepRequest{ClusterId: clusterID, Shard: uint32(c.Shard), Command: b.AppendTo(nil)}
}

// DecodeStep is the inverse of EncodeStep. It returns INVALID_ARGUMENT for any command that a source shard may not
// send.
func DecodeStep(q *nodev1.MigrationStepRequest) (worker.Call, error) {
	b, err := shard.DecodeBatch(q.Command)
	if err != nil || len(b.Commands) != 1 || !worker.IsMigrationStep(b.Commands[0].Kind) {
		return worker.Call{}, status.Errorf(codes.InvalidArgument,
			"command must be exactly one migration step in a supported format (decode error: %v)", err)
	}
	return worker.Call{Shard: shard.ID(q.Shard), Step: &b.Commands[0]}, nil
}

// EncodeStepResult converts the destination shard's result for a migration step to a response or a gRPC
// error.
func EncodeStepResult(id shard.ID, r worker.CallResult) (*nodev1.MigrationStepResponse, error) {
	if r.Err != nil {
		return nil, Error(id, r)
	}
	m := r.Step.Migration
	return &nodev1.MigrationStepResponse{
		Status: uint32(r.Step.Status), Generation: m.Generation, Span: uint32(m.SpanState), Read: m.ExportIndex,
		Chunks: m.Chunks, LimitName: r.Step.LimitName, LimitValue: r.Step.LimitValue,
	}, nil
}

// DecodeStepResult is the inverse of EncodeStepResult. Transport errors become worker.ErrOutcomeUnknown.
func DecodeStepResult(r *nodev1.MigrationStepResponse, err error) worker.CallResult {
	switch status.Code(err) {
	case codes.OK:
		return worker.CallResult{Step: &shard.Result{
			Status: shard.Status(r.Status), LimitName: r.LimitName, LimitValue: r.LimitValue,
			Migration: &shard.MigrationResult{
				Generation: r.Generation, SpanState: shard.SpanState(r.Span), ExportIndex: r.Read, Chunks: r.Chunks,
			},
		}}
	case codes.FailedPrecondition:
		return worker.CallResult{Err: worker.ErrNotLeader, Leader: worker.NodeID(LeaderHint(err))}
	case codes.ResourceExhausted:
		return worker.CallResult{Err: worker.ErrOverloaded}
	}
	return worker.CallResult{Err: worker.ErrOutcomeUnknown}
}
