// Package api defines the interface between a gateway's transports and its policy. A transport only decodes calls and
// encodes replies. Every call of LockService and PlacementService passes through one Service, together with the
// caller's credential.
package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// Service handles client requests. Implementations must be safe for concurrent use and return gRPC status errors.
type Service interface {
	// Call handles a unary request. It takes ownership of req and may modify it.
	Call(ctx context.Context, caller Caller, method Method, req proto.Message) (Response, error)
	// Open starts a stream of calls, which ends at the latest with ctx. The transport must call its Serve.
	// abort must make a blocked write to the client return, without blocking itself.
	Open(ctx context.Context, caller Caller, abort func()) (Stream, error)
	// WatchMap serves PlacementService.WatchMap, and returns when that ends.
	WatchMap(caller Caller, stream grpc.ServerStream) error
}

// Response is the result of a successful unary call.
type Response struct {
	// Message has the method's ResponseType.
	Message proto.Message
	// Undo cancels a grant that the client cannot recover by retrying, because it supplied no request ID. It is nil
	// for all other responses.
	Undo func()
}

// Discard must be called instead of sending r when no part of it can reach the client, so that no hold is orphaned.
func (r Response) Discard() {
	if r.Undo != nil {
		r.Undo()
	}
}
