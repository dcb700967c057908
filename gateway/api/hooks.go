package api

import (
	"context"
	"slices"
	"sync"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// Hook lets middleware take part in the calls of a session stream without wrapping its messages. Each function is
// optional, and must neither block nor modify its argument.
//
// The functions of a stream's hooks run one at a time, and never after the next Service's Stream method has returned.
// A middleware therefore needs no lock for its state of the stream.
type Hook struct {
	// Received sees the calls of each frame, including those that a Filter rejects.
	Received func([]*lockv1.Call)
	// Filter returns nil to admit a call, or the failure with which to reject it. It does not see a call that an
	// earlier hook has rejected. The rejection of the first call ends the stream. See core.Input.Rejections for the
	// treatment of the others.
	Filter func(*lockv1.Call) *lockv1.Failure
	// Sending sees the replies of each frame before the client can.
	Sending func([]*lockv1.Reply)
}

// Hooks runs the hooks of one stream, in the order in which they were added. It is safe for concurrent use.
type Hooks struct {
	mu     sync.Mutex
	list   []Hook
	closed bool
}

type hooksKey struct{}

// hookedStream carries the hooks in its context, so that middleware that wraps the stream cannot hide them.
type hookedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *hookedStream) Context() context.Context { return s.ctx }

// WithHook adds a hook to a session stream, and returns the stream to pass to the next Service.
func WithHook(stream grpc.ServerStream, hook Hook) grpc.ServerStream {
	h := HooksOf(stream)
	h.list = append(h.list, hook)
	if len(h.list) > 1 {
		return stream
	}
	return &hookedStream{stream, context.WithValue(stream.Context(), hooksKey{}, h)}
}

// HooksOf returns the hooks of a stream. The backend must pass every frame through them, and close them before it
// returns.
func HooksOf(stream grpc.ServerStream) *Hooks {
	if h, ok := stream.Context().Value(hooksKey{}).(*Hooks); ok {
		return h
	}
	return new(Hooks)
}

var streamEnded = &lockv1.Failure{Code: int32(codes.Unavailable), Message: "the stream has ended"}

// Admit passes the calls of a frame to the hooks. It returns one entry per call, or nil if all are admitted.
func (h *Hooks) Admit(calls []*lockv1.Call) (rejections []*lockv1.Failure) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return slices.Repeat([]*lockv1.Failure{streamEnded}, len(calls))
	}
	for _, hook := range h.list {
		if hook.Received != nil {
			hook.Received(calls)
		}
	}
	for i, c := range calls {
		if f := h.filter(c); f != nil {
			if rejections == nil {
				rejections = make([]*lockv1.Failure, len(calls))
			}
			rejections[i] = f
		}
	}
	return rejections
}

func (h *Hooks) filter(c *lockv1.Call) *lockv1.Failure {
	for _, hook := range h.list {
		if hook.Filter == nil {
			continue
		}
		if f := hook.Filter(c); f != nil {
			return f
		}
	}
	return nil
}

// Sending passes the replies of a frame to the hooks.
func (h *Hooks) Sending(replies []*lockv1.Reply) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, hook := range h.list {
		if hook.Sending != nil {
			hook.Sending(replies)
		}
	}
}

// Close waits for a running hook, and keeps all from running again. Admit then rejects every call.
func (h *Hooks) Close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.list, h.closed = nil, true
}
