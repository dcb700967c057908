package api

import (
	"maps"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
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
