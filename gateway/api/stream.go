package api

import (
	"context"
	"maps"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// RequestOf returns the request of a call on a session stream, or nil if this build does not know its type.
func RequestOf(c *lockv1.Call) proto.Message {
	switch r := c.GetRequest().(type) {
	case *lockv1.Call_Open:
		return r.Open
	case *lockv1.Call_Attach:
		return r.Attach
	case *lockv1.Call_KeepAlive:
		return r.KeepAlive
	case *lockv1.Call_Acquire:
		return r.Acquire
	case *lockv1.Call_Release:
		return r.Release
	case *lockv1.Call_Cancel:
		return r.Cancel
	case *lockv1.Call_Close:
		return r.Close
	case *lockv1.Call_Fast:
		return r.Fast
	}
	return nil
}

// ResponseOf returns the response in a reply, or nil if it has a failure.
func ResponseOf(reply *lockv1.Reply) proto.Message {
	switch r := reply.GetResult().(type) {
	case *lockv1.Reply_Open:
		return r.Open
	case *lockv1.Reply_KeepAlive:
		return r.KeepAlive
	case *lockv1.Reply_Acquire:
		return r.Acquire
	case *lockv1.Reply_Release:
		return r.Release
	case *lockv1.Reply_Cancel:
		return r.Cancel
	case *lockv1.Reply_Close:
		return r.Close
	case *lockv1.Reply_Fast:
		return r.Fast
	}
	return nil
}

// CallFilter inspects one call of a session stream, and returns nil to admit it or the failure with which to reject
// it. It is called in stream order from one goroutine, and must not block or modify the call.
//
// The rejection of the first call ends the stream. See core.Input.Rejections for the treatment of the others.
type CallFilter func(*lockv1.Call) *lockv1.Failure

type filterKey struct{}

// FilterCalls returns a session stream whose calls must also pass filter. Filters run in the order in which they were
// added, until one rejects the call.
func FilterCalls(stream grpc.ServerStream, filter CallFilter) grpc.ServerStream {
	ctx, combined := stream.Context(), filter
	if outer, ok := ctx.Value(filterKey{}).(CallFilter); ok {
		combined = func(c *lockv1.Call) *lockv1.Failure {
			if f := outer(c); f != nil {
				return f
			}
			return filter(c)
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

// Rejections applies the stream's filters to the calls of a frame. It returns one entry per call, or nil if all are
// admitted.
func Rejections(stream grpc.ServerStream, calls []*lockv1.Call) []*lockv1.Failure {
	filter, ok := stream.Context().Value(filterKey{}).(CallFilter)
	if !ok {
		return nil
	}
	var rejections []*lockv1.Failure
	for i, c := range calls {
		if f := filter(c); f != nil {
			if rejections == nil {
				rejections = make([]*lockv1.Failure, len(calls))
			}
			rejections[i] = f
		}
	}
	return rejections
}

const (
	// maxPending bounds the calls in a Pending.
	maxPending = 1 << 16
	// minShrunkPending is the size up to which a Pending keeps its memory.
	minShrunkPending = 256
)

// Pending keeps a middleware's state for the calls of a session stream until their final replies. The client chooses
// the IDs, so a reply can find no state or that of another call, which must mislead only that client's statistics. The
// zero value is empty. It is not safe for concurrent use.
type Pending[T comparable] struct {
	byID map[uint64]T
	peak int
}

// Add records the state of a call, unless that is the zero value, the ID is in use, or the table is full.
func (p *Pending[T]) Add(id uint64, state T) {
	var zero T
	if state == zero || len(p.byID) >= maxPending {
		return
	}
	if p.byID == nil {
		p.byID = map[uint64]T{}
	}
	if _, inUse := p.byID[id]; !inUse {
		p.byID[id] = state
		p.peak = max(p.peak, len(p.byID))
	}
}

// Take removes and returns the state of a call, or returns the zero value.
func (p *Pending[T]) Take(id uint64) T {
	state, ok := p.byID[id]
	if !ok {
		return state
	}
	delete(p.byID, id)
	if p.peak > minShrunkPending && len(p.byID) < p.peak/16 { // a map never shrinks
		p.byID, p.peak = maps.Collect(maps.All(p.byID)), len(p.byID)
	}
	return state
}
