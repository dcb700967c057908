package gatewayfuzz

import (
	"math"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// This file carries calls on streams. A call's ID is its index in world.calls.

type stream struct {
	id                core.StreamID
	c                 *client
	halfClosed, ended bool
}

// connect opens a stream for the client's session. An earlier one of the client stays open.
func (w *world) connect(c *client) {
	st := &stream{id: core.StreamID(len(w.streams)), c: c}
	w.streams, c.stream = append(w.streams, st), st
	w.step(core.Input{Kind: core.StreamOpened, Stream: st.id, Caller: c.caller, Owner: c.owner})
	switch {
	case st.ended:
	case c.sess.token == "":
		w.openSession(c)
	default:
		attach := &lockv1.Call_Attach{Attach: &lockv1.AttachRequest{SessionId: c.sess.token}}
		w.send(st, &lockv1.Call{Id: math.MaxUint64, Request: attach}, nil)
	}
}

// send sends a frame with one call. rejection is the middleware's verdict on it.
func (w *world) send(st *stream, call *lockv1.Call, rejection *lockv1.Failure) {
	w.step(core.Input{Kind: core.StreamFrame, Stream: st.id, Rejections: []*lockv1.Failure{rejection},
		Frame: &lockv1.SessionRequest{Calls: []*lockv1.Call{call}}})
}

// streamCall returns the call that has the meaning of a request on a stream, or nil if there is none.
func streamCall(request any) *lockv1.Call {
	if r, ok := request.(interface{ GetSeq() uint64 }); ok && r.GetSeq() == 0 {
		return nil
	}
	switch r := proto.Clone(request.(proto.Message)).(type) {
	case *lockv1.OpenSessionRequest:
		return &lockv1.Call{Request: &lockv1.Call_Open{Open: r}}
	case *lockv1.KeepAliveRequest:
		if r.SessionId != "" && len(r.Tags)+len(r.Holds) == 0 {
			return nil // a search
		}
		r.SessionId = ""
		return &lockv1.Call{Request: &lockv1.Call_KeepAlive{KeepAlive: r}}
	case *lockv1.AcquireRequest:
		r.SessionId = ""
		return &lockv1.Call{Request: &lockv1.Call_Acquire{Acquire: r}}
	case *lockv1.ReleaseRequest:
		r.SessionId = ""
		return &lockv1.Call{Request: &lockv1.Call_Release{Release: r}}
	case *lockv1.CancelRequest:
		r.SessionId = ""
		return &lockv1.Call{Request: &lockv1.Call_Cancel{Cancel: r}}
	case *lockv1.CloseSessionRequest:
		r.SessionId = ""
		return &lockv1.Call{Request: &lockv1.Call_Close{Close: r}}
	case *lockv1.FastOp:
		return &lockv1.Call{Request: &lockv1.Call_Fast{Fast: r}}
	}
	return nil
}

// responseOf returns the result of a reply, or nil if it is a failure.
func responseOf(r *lockv1.Reply) any {
	m := r.ProtoReflect()
	field := m.WhichOneof(m.Descriptor().Oneofs().ByName("result"))
	if field == nil || r.GetFailure() != nil {
		return nil
	}
	return m.Get(field).Message().Interface()
}

func (w *world) checkFrame(f *core.StreamSend) {
	st := w.streams[f.Stream]
	if st.ended {
		w.t.Fatalf("stream %d got a frame after its end: %+v", st.id, *f)
	}
	for _, r := range f.Replies {
		w.checkReply(st, r)
	}
	if f.Renew {
		w.hints++
	}
	if !f.End {
		return
	}
	open := slices.ContainsFunc(w.calls, func(cl *call) bool { return cl.stream == st && !cl.done })
	if f.Failure == nil && (open || !st.halfClosed) {
		w.t.Fatalf("stream %d ended with OK before its client had finished", st.id)
	}
	w.streamEnded(st)
}

func (w *world) checkReply(st *stream, r *lockv1.Reply) {
	if r.Id >= uint64(len(w.calls)) || w.calls[r.Id].stream != st {
		w.t.Fatalf("stream %d got a reply to no call of its own: %v", st.id, r)
	}
	cl := w.calls[r.Id]
	if !r.More {
		w.checkResult(cl, responseOf(r), r.GetFailure())
		return
	}
	if request, _ := cl.request.(*lockv1.AcquireRequest); cl.done || !request.GetPoll() || !r.GetAcquire().GetQueued() {
		w.t.Fatalf("%v got %v; done: %v", cl.request, r, cl.done)
	}
	w.earlyReplies++
	cl.then(r.GetAcquire(), cl)
}

// streamEnded leaves the outcome of the stream's open calls unknown.
func (w *world) streamEnded(st *stream) {
	st.ended = true
	if st.c.stream == st {
		st.c.stream = nil
	}
	for _, cl := range w.calls {
		cl.done = cl.done || cl.stream == st
	}
}

func (w *world) closeStream(st *stream) {
	w.streamEnded(st)
	w.step(core.Input{Kind: core.StreamClosed, Stream: st.id})
}
