// Package api defines the interface between a gateway's gRPC and HTTP/JSON servers and its backend. Every
// call and stream of LockService and PlacementService passes through one Service, together with the caller's
// identity.
//
// A policy that applies to both protocols is middleware: a Service that wraps another. See
// gateway/internal/quota for an example, and newService in package gateway for the chain.
package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// Service handles client requests. Implementations must be safe for concurrent use and return gRPC status errors.
type Service interface {
	// Call handles a unary call. It takes ownership of req and may modify it.
	Call(ctx context.Context, caller Caller, method Method, req proto.Message) (Response, error)
	// Stream handles a streaming call and returns when it ends. Middleware that needs to see the individual
	// calls of a session uses WithHook.
	Stream(caller Caller, method Method, stream grpc.ServerStream) error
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
