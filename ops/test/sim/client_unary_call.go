package sim

import (
	"encoding/hex"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// unaryCall is a call of a unary method. It travels in a unaryRequest, on a scriptStream, or through the SDK.
type unaryCall struct {
	c        *Client
	req      proto.Message
	done     func(resp any, f *lockv1.Failure)
	session  *Session // that makes the call, or nil for a script
	finished bool
	inc      uint64 // the client's incarnation
}

// deadlineExceeded is the failure of a call that timed out at the client.
var deadlineExceeded = &lockv1.Failure{Code: 4, Message: "deadline exceeded"}

// unary calls a unary method and invokes the callback at most once with its result. After a timeout or connection
// reset, the outcome is ambiguous. The timeout is on the caller's clock, or 0 for none.
func (c *Client) unary(g *gateway, req proto.Message, timeout Time, done func(resp any, f *lockv1.Failure)) {
	w, u := c.w, &unaryCall{c: c, req: req, done: done, inc: c.p.inc}
	u.expectPrompt()
	call := lockv1.NewCall(req)
	if w.cfg.Encode {
		call = clone(call)
	}
	var abort func()
	// Token checks continue after the workload. On streams they would keep the gateways from reaching their baseline.
	if l := w.cfg.Load; l != nil && l.Multiplex > 0 && w.chance(l.Multiplex) && !w.workloadStopped {
		abort = c.streamTo(g).start(u, call)
	} else {
		abort = u.sendRequest(g, call, timeout)
	}
	if timeout > 0 {
		c.p.later(c.p.at(c.p.local()+timeout)-w.now, func() {
			if !u.finished {
				abort()
				u.finish(nil, deadlineExceeded)
			}
		})
	}
}

func (u *unaryCall) finish(resp any, f *lockv1.Failure) {
	if u.finished {
		return
	}
	if u.c.p.inc != u.inc {
		u.finished = true
		return
	}
	u.c.p.whenAwake(false, func() {
		if !u.finished {
			u.finished = true
			u.done(resp, f)
		}
	})
}

// unaryRequest is the transport of one call. It has the state of both ends.
type unaryRequest struct {
	u        *unaryCall
	g        *gateway
	timeout  Time
	up, down pipe

	stream       *gwStream    // nil until the gateway has the call
	reply        gwcore.Reply // the latest
	responded    bool
	disconnected bool
}

type disconnectBody struct{}

// sendRequest returns a function that disconnects.
func (u *unaryCall) sendRequest(g *gateway, call *lockv1.Call, timeout Time) (abort func()) {
	c, r := u.c, &unaryRequest{u: u, g: g, timeout: timeout}
	r.up = pipe{w: c.w, from: c.p, to: g.p, sink: r.arrive, timeout: 20 * second}
	r.down = pipe{w: c.w, from: g.p, to: c.p, sink: r.responseArrives, timeout: 20 * second}
	r.up.broken = func() { r.up.purge(); u.finish(nil, resetFailure) }
	r.down.broken = func() { r.down.purge(); u.finish(nil, resetFailure) }
	r.up.class, r.down.class, r.down.toDialer = tcpUnary, tcpUnary, true
	r.up.send(call)
	return func() { r.up.send(disconnectBody{}) }
}

func (r *unaryRequest) arrive(body any) {
	g := r.g
	call, isCall := body.(*lockv1.Call)
	if !g.p.up {
		if isCall {
			r.end(resetFailure)
		}
		return
	}
	g.p.whenAwake(false, func() {
		switch {
		case !isCall:
			r.disconnect()
		case g.core == nil:
			r.end(resetFailure)
		default:
			var deadline gwcore.Time
			if r.timeout > 0 {
				deadline = max(g.now()+r.timeout, 1)
			}
			r.stream = g.newStream(r.u.c.p, r)
			r.stream.receive([]*lockv1.Call{call}, deadline, true)
		}
	})
}

// disconnect aborts the call. A response that crosses the disconnect counts as not written.
func (r *unaryRequest) disconnect() {
	switch st := r.stream; {
	case st == nil || st.core != r.g.core || r.disconnected:
	case r.responded:
		r.disconnected = true
		r.g.undelivered(r.reply)
	default:
		r.disconnected = true
		st.abort(0)
	}
}

func (r *unaryRequest) send(f *lockv1.StreamResponse) {
	for _, reply := range f.Replies {
		switch {
		case reply.More:
		case r.disconnected:
			r.responded = true
			r.g.undelivered(r.reply)
		default:
			r.responded = true
			r.down.send(reply)
		}
	}
}

func (r *unaryRequest) end(f *lockv1.Failure) {
	if !r.responded {
		r.down.send(lockv1.NewReply(f))
	}
}

func (r *unaryRequest) responseArrives(body any) {
	reply := body.(*lockv1.Reply)
	r.u.finish(reply.Message(), reply.GetFailure())
}

func (w *World) newRequestID() string {
	var b [16]byte
	for i := range b {
		b[i] = byte(w.rng.Uint32())
	}
	return hex.EncodeToString(b[:])
}
