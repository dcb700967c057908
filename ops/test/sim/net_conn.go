package sim

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// connKind identifies the protocol of a stream.
type connKind uint8

const (
	exchangeConn connKind = iota // gateway to node
	clientConn                   // client to gateway
	relayConn                    // gateway to the node that relays its stream to another node
	connKinds
)

// endpoint receives the events of one end of a stream.
type endpoint interface {
	// connected is called on the dialer when the peer has accepted the stream.
	connected(c *conn)
	received(c *conn, body any)
	// ended is called when the peer closes the stream or it breaks, but not after a local close.
	ended(c *conn, f *lockv1.Failure)
}

// rejection is the error with which a listener rejects a stream.
type rejection struct{ f *lockv1.Failure }

type (
	syn struct{}
	ack struct{}
	// fin ends a stream.
	fin struct{ f *lockv1.Failure }
)

// conn models a stream over TCP between two processes. It delivers frames in order, and loses frames only by
// breaking.
type conn struct {
	w                *World
	kind             connKind
	a, b             *proc // a is the dialer, b the listener
	dialer, listener connEnd
}

// connEnd is one end of a conn.
type connEnd struct {
	c       *conn
	p       *proc
	inc     uint64
	handler endpoint // nil until the listener has accepted the stream
	open    bool
	out     pipe // to the other end
}

var resetFailure = &lockv1.Failure{Code: 14, Message: "connection reset"}

// dial opens a stream from a to b, with s as the dialer's endpoint.
func (w *World) dial(kind connKind, a, b *proc, s endpoint) *conn {
	c := &conn{w: w, kind: kind, a: a, b: b}
	c.dialer, c.listener = connEnd{c: c, p: a, handler: s}, connEnd{c: c, p: b}
	c.dialer.out = pipe{w: w, from: a, to: b, sink: c.listener.arrive, broken: c.abort, timeout: 20 * second}
	c.listener.out = pipe{w: w, from: b, to: a, sink: c.dialer.arrive, broken: c.abort, timeout: 20 * second}
	class := tcpExchange
	if _, forwarded := s.(*relayedStream); forwarded {
		class = tcpCalls
	} else if _, ofScript := s.(*scriptStream); ofScript {
		class = tcpUnary
	} else if kind == clientConn {
		class = tcpSession
		if w.net.lossy(a, b) {
			w.net.replaceConnection(a, b, class)
		}
	}
	c.dialer.out.class, c.listener.out.class, c.listener.out.toDialer = class, class, true
	c.dialer.attach()
	c.dialer.out.send(syn{})
	return c
}

func (c *conn) ends() [2]*connEnd { return [2]*connEnd{&c.dialer, &c.listener} }

// abort breaks the stream, as a TCP timeout does: it drops the frames in flight and notifies both ends.
func (c *conn) abort() {
	c.dialer.out.purge()
	c.listener.out.purge()
	for _, e := range c.ends() {
		if e.open {
			e.detach()
			e.p.whenAwake(false, func() {
				if e.handler != nil { // a paused listener may reject the stream when it resumes
					e.handler.ended(c, resetFailure)
				}
			})
		}
	}
}

func (e *connEnd) attach() { e.inc, e.open, e.p.conns = e.p.inc, true, append(e.p.conns, e.c) }

func (e *connEnd) detach() {
	e.open = false
	if i := slices.Index(e.p.conns, e.c); i >= 0 {
		e.p.conns = slices.Delete(e.p.conns, i, i+1)
	}
}

// close detaches e. The peer is notified after the frames already sent.
func (e *connEnd) close(f *lockv1.Failure) {
	e.detach()
	e.out.send(fin{f: f})
}

// arrive handles a frame that reaches e.
func (e *connEnd) arrive(body any) {
	switch {
	case body == syn{}:
		e.accept()
	case !e.open || e.p.inc != e.inc:
	case e.p.paused:
		e.p.whenAwake(false, func() { e.handle(body) })
	default:
		e.handle(body)
	}
}

func (e *connEnd) accept() {
	if !e.p.up || e.p.accept[e.c.kind] == nil {
		e.out.send(fin{f: resetFailure})
		return
	}
	e.attach()
	e.p.whenAwake(false, func() {
		s, no := e.p.accept[e.c.kind](e.c)
		if no != nil {
			e.close(no.f)
			return
		}
		e.handler = s
		e.out.send(ack{})
	})
}

func (e *connEnd) handle(body any) {
	if !e.open || e.handler == nil {
		return
	}
	switch f := body.(type) {
	case ack:
		e.handler.connected(e.c)
	case fin:
		e.detach()
		e.handler.ended(e.c, f.f)
	default:
		if e == &e.c.listener {
			e.c.a.deliveredAt = e.c.w.now
		}
		e.handler.received(e.c, body)
	}
}

// openEnd returns the end of an endpoint, or nil if that end is closed.
func (c *conn) openEnd(of endpoint) *connEnd {
	for _, e := range c.ends() {
		if e.handler == of && e.open {
			return e
		}
	}
	return nil
}

// send sends a frame from the given end, or drops it if that end is closed.
func (c *conn) send(from endpoint, body any) {
	if c.w.onFrame != nil {
		c.w.onFrame(body)
	}
	if e := c.openEnd(from); e != nil {
		e.out.send(body)
	}
}

// close closes the given end, if it is open.
func (c *conn) close(from endpoint, f *lockv1.Failure) {
	if e := c.openEnd(from); e != nil {
		e.close(f)
	}
}

// reset closes the ends that belonged to the exited process p and sends a reset to the peer.
func (c *conn) reset(p *proc) {
	for _, e := range c.ends() {
		if e.p == p && e.open && e.inc != p.inc {
			e.close(resetFailure)
		}
	}
}
