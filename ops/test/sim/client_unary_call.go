package sim

import (
	"encoding/hex"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// unaryCall is one call from a client to a gateway, on its own connection.
type unaryCall struct {
	c           *Client
	g           *gateway
	req         any
	timeout     Time // on the caller's clock; 0: none
	done        func(resp any, f *lockv1.Failure)
	finished    bool
	up, down    pipe
	inc         uint64 // the client's incarnation
	gwInc       uint64 // the incarnation of the gateway that received the call
	id          gwcore.CallID
	response    any
	generatedID bool
}

type callBody struct{}
type disconnectBody struct{}
type responseBody struct {
	resp any
	f    *lockv1.Failure
}

// deadlineExceeded is the failure of a call that timed out at the client.
var deadlineExceeded = &lockv1.Failure{Code: 4, Message: "deadline exceeded"}

// unary starts a unary call and invokes the callback at most once with its result. After a timeout or
// connection reset, the outcome is ambiguous.
func (c *Client) unary(g *gateway, req any, timeout Time, done func(resp any, f *lockv1.Failure)) {
	u := &unaryCall{c: c, g: g, req: req, timeout: timeout, done: done, inc: c.p.inc}
	w := c.w
	u.up = pipe{w: w, from: c.p, to: g.p, sink: u.arrive, timeout: 20 * second}
	u.down = pipe{w: w, from: g.p, to: c.p, sink: u.responseArrives, timeout: 20 * second}
	u.up.broken = func() { u.up.purge(); u.finish(nil, resetFailure) }
	u.down.broken = func() { u.down.purge(); u.finish(nil, resetFailure) }
	if w.cfg.Encode {
		u.req = cloneAny(req)
	}
	u.up.class, u.down.class, u.down.toDialer = tcpUnary, tcpUnary, true
	u.expectPrompt()
	u.up.send(callBody{})
	if timeout > 0 {
		c.p.later(c.p.at(c.p.local()+timeout)-w.now, func() {
			if !u.finished {
				u.up.send(disconnectBody{})
				u.finish(nil, deadlineExceeded)
			}
		})
	}
}

func (u *unaryCall) arrive(body any) {
	switch body.(type) {
	case callBody:
		if !u.g.p.up {
			u.respond(nil, resetFailure)
			return
		}
		u.gwInc = u.g.p.inc
		u.g.p.whenAwake(false, func() { u.g.startCall(u) })
	case disconnectBody:
		if u.g.p.up && u.g.p.inc == u.gwInc {
			u.g.p.whenAwake(false, func() { u.g.callerDisconnected(u) })
		}
	}
}

func (u *unaryCall) respond(resp any, f *lockv1.Failure) {
	u.down.send(responseBody{resp, f})
}

func (u *unaryCall) responseArrives(body any) {
	a := body.(responseBody)
	u.finish(a.resp, a.f)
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

func (w *World) newRequestID() string {
	var b [16]byte
	for i := range b {
		b[i] = byte(w.rng.Uint32())
	}
	return hex.EncodeToString(b[:])
}
