package api

import (
	"context"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// OpFilter inspects one operation of a session stream, and returns nil to admit it or the failure with which to reject
// it. It is called in stream order from one goroutine, and must not block or modify op.
//
// A rejected acquire, cancel, release or fast operation fails individually. Any other rejection ends the stream. See
// core.Input.Rejections for the treatment of resent operations.
type OpFilter func(op *lockv1.SessionOp) *lockv1.Failure

type filterKey struct{}

// FilterOps returns a session stream whose operations must also pass filter. Filters run in the order in which they
// were added, until one rejects the operation.
func FilterOps(stream grpc.ServerStream, filter OpFilter) grpc.ServerStream {
	ctx, combined := stream.Context(), filter
	if outer, ok := ctx.Value(filterKey{}).(OpFilter); ok {
		combined = func(op *lockv1.SessionOp) *lockv1.Failure {
			if f := outer(op); f != nil {
				return f
			}
			return filter(op)
		}
	}
	return filteredStream{stream, context.WithValue(ctx, filterKey{}, combined)}
}

// filteredStream carries the filters in its context, so that other middleware can wrap the stream freely.
type filteredStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s filteredStream) Context() context.Context { return s.ctx }

// Rejections applies the stream's filters to the operations of a frame. It returns one entry per operation, or nil if
// all are admitted.
func Rejections(stream grpc.ServerStream, ops []*lockv1.SessionOp) []*lockv1.Failure {
	filter, ok := stream.Context().Value(filterKey{}).(OpFilter)
	if !ok {
		return nil
	}
	var rejections []*lockv1.Failure
	for i, op := range ops {
		if f := filter(op); f != nil {
			if rejections == nil {
				rejections = make([]*lockv1.Failure, len(ops))
			}
			rejections[i] = f
		}
	}
	return rejections
}
