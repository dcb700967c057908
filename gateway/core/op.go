package core

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

type opKind uint8

const (
	opAcquire opKind = iota + 1
	opCancel
	opRelease
)

// op is an acquire, cancel or release of either kind of session.
type op struct {
	route.Request
	kind   opKind
	params acquireParams // opAcquire only
	token  uint64        // fencing token; opRelease only
	done   bool
}

// encode builds the request of the given kind, and returns the parts that identify its session and its acquire.
func (o *op) encode(kind opKind) (header *nodev1.SessionHeader, id *nodev1.AcquireId) {
	switch p := &o.params; kind {
	case opAcquire:
		msg := nodev1.NewAcquireOp()
		o.Msg.Op, header, id = msg, msg.Acquire.Header, msg.Acquire.Id
		*msg.Acquire = nodev1.Acquire{Header: header, Id: id, Name: o.Name, Mode: p.mode,
			Permits: p.permits, Limit: p.limit, WaitMs: p.waitMS, LockDelayMs: p.delayMS, Poll: p.poll,
			Value: p.value, MinHoldMs: p.minHoldMS}
	case opCancel:
		header, id = new(nodev1.SessionHeader), new(nodev1.AcquireId)
		o.Msg.Op = &nodev1.Request_Cancel{Cancel: &nodev1.Cancel{Header: header, Id: id, Name: o.Name}}
	case opRelease:
		msg := nodev1.NewReleaseOp()
		o.Msg.Op, header, id = msg, msg.Release.Header, msg.Release.Id
		msg.Release.Name, msg.Release.Token = o.Name, o.token
	}
	return header, id
}

// OnAssignment reroutes the operation if the map has assigned its lock name to another shard.
func (o *op) OnAssignment(s *route.Shard) {
	if !o.done {
		s.Evict(&o.Request)
	}
}
