package api

import (
	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// Stream carries many concurrent calls of LockService. One goroutine of the transport reads from the client and calls
// Receive and CloseSend, and another calls Serve.
type Stream interface {
	// Receive starts at most core.MaxFrameCalls calls. It takes ownership of their requests, but not of the slice. It
	// waits for the account's turn in a busy gateway, but never for another call or for a write to the client.
	Receive(calls []Call)
	// Present takes the client's answer to Frame.WantCredential, which is the value of an Authorization header.
	Present(authorization string)
	// CloseSend reports that the client will send no further call. The stream ends after its last reply.
	CloseSend()
	// Serve passes each frame to send, which must not retain it, until the stream ends. It returns nil after a
	// CloseSend, and otherwise the cause of the end: the argument of Close, an error of send, or a gRPC status error.
	Serve(send func(Frame) error) error
	// Close ends the stream, and abandons its calls. It may be called at any time, and the first cause counts.
	Close(cause error)
}

// Call is a decoded lockv1.Call.
type Call struct {
	ID              uint64
	Abort, FailFast bool
	// Request is nil if the transport does not know the method.
	Request proto.Message
	// Invalid, if set, is the failure of a call that the transport could not decode.
	Invalid *lockv1.Failure
}

// Frame is a lockv1.StreamResponse whose replies still refer to their requests.
type Frame struct {
	Replies        []core.Reply
	Renew          []string
	WantCredential bool
	Window         uint32
}
