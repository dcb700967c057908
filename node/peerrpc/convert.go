// Package peerrpc holds the I/O-free logic of the unary calls between nodes. It converts the errors of a worker's calls
// to and from gRPC errors. It also encodes migration steps, the commands that a migration's source sends to its
// destination shard, and routes those steps to the destination's leader. Both real nodes and the simulator use the
// package.
package peerrpc

import (
	"errors"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Error converts the error of a call to a shard, if any, to a gRPC error.
func Error(id shard.ID, r worker.CallResult) error {
	switch {
	case r.Err == nil:
		return nil
	case errors.Is(r.Err, worker.ErrNotLeader):
		return nodev1.NotLeader(&nodev1.LeaderHint{Shard: uint32(id), Node: uint64(r.Leader)})
	case errors.Is(r.Err, worker.ErrOverloaded):
		return status.Error(codes.ResourceExhausted, r.Err.Error())
	}
	return status.Error(codes.Unavailable, r.Err.Error())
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
		return worker.CallResult{Err: worker.ErrNotLeader, Leader: worker.NodeID(nodev1.HintedLeader(err))}
	case codes.ResourceExhausted:
		return worker.CallResult{Err: worker.ErrOverloaded}
	}
	return worker.CallResult{Err: worker.ErrOutcomeUnknown}
}
