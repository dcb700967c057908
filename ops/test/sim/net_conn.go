package sim

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// connKind identifies the protocol of a stream.
type connKind uint8

const (
	exchangeConn connKind = iota // gateway to node
	sessionConn                  // client to gateway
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
	w          *World
	kind       connKind
	a, b       *proc // a is the dialer, b the listener
	incA, incB uint64
	endA, endB endpoint
	aOpen      bool
	bOpen      bool
	up, down   pipe
}

var resetFailure = &lockv1.Failure{Code: 14, Message: "connection reset"}

// dial opens a stream from a to b, with s as the dialer's endpoint.
func (w *World) dial(kind connKind, a, b *proc, s endpoint) *conn {
	c := &conn{w: w, kind: kind, a: a, b: b, incA: a.inc, endA: s, aOpen: true}
	c.up = pipe{w: w, from: a, to: b, sink: c.arriveAtB, timeout: 20 * second}
	c.down = pipe{w: w, from: b, to: a, sink: c.arriveAtA, timeout: 20 * second}
	c.up.broken, c.down.broken = c.abort, c.abort
	a.conns = append(a.conns, c)
	c.up.send(syn{})
	return c
}

// abort breaks the stream, as a TCP timeout does: it drops the frames in flight and notifies both ends.
func (c *conn) abort() {
	c.up.purge()
	c.down.purge()
	if c.aOpen {
		c.closeA()
		c.a.whenAwake(false, func() { c.endA.ended(c, resetFailure) })
	}
	if c.bOpen {
		c.closeB()
		c.b.whenAwake(false, func() { c.endB.ended(c, resetFailure) })
	}
}

func (c *conn) closeA() {
	c.aOpen = false
	if i := slices.Index(c.a.conns, c); i >= 0 {
		c.a.conns = slices.Delete(c.a.conns, i, i+1)
	}
}

func (c *conn) closeB() {
	c.bOpen = false
	if i := slices.Index(c.b.conns, c); i >= 0 {
		c.b.conns = slices.Delete(c.b.conns, i, i+1)
	}
}

// arriveAtB handles a frame that reaches the listener.
func (c *conn) arriveAtB(body any) {
	if _, ok := body.(syn); ok {
		if !c.b.up || c.b.accept[c.kind] == nil {
			c.down.send(fin{f: resetFailure})
			return
		}
		c.incB, c.bOpen = c.b.inc, true
		c.b.conns = append(c.b.conns, c)
		c.b.whenAwake(false, func() {
			s, no := c.b.accept[c.kind](c)
			if no != nil {
				c.closeB()
				c.down.send(fin{f: no.f})
				return
			}
			c.endB = s
			c.down.send(ack{})
		})
		return
	}
	if !c.bOpen || c.b.inc != c.incB {
		return
	}
	if !c.b.paused {
		c.handleB(body)
		return
	}
	c.b.whenAwake(false, func() { c.handleB(body) })
}

func (c *conn) handleB(body any) {
	if !c.bOpen || c.endB == nil {
		return
	}
	if f, ok := body.(fin); ok {
		c.closeB()
		c.endB.ended(c, f.f)
		return
	}
	c.endB.received(c, body)
}

func (c *conn) arriveAtA(body any) {
	if !c.aOpen || c.a.inc != c.incA {
		return
	}
	if !c.a.paused {
		c.handleA(body)
		return
	}
	c.a.whenAwake(false, func() { c.handleA(body) })
}

func (c *conn) handleA(body any) {
	if !c.aOpen {
		return
	}
	switch f := body.(type) {
	case ack:
		c.endA.connected(c)
	case fin:
		c.closeA()
		c.endA.ended(c, f.f)
	default:
		c.endA.received(c, body)
	}
}

// send sends a frame from the given end, or drops it if that end is closed.
func (c *conn) send(from endpoint, body any) {
	if c.w.onFrame != nil {
		c.w.onFrame(body)
	}
	switch {
	case from == c.endA && c.aOpen:
		c.up.send(body)
	case from == c.endB && c.bOpen:
		c.down.send(body)
	}
}

// close closes one end. The peer is notified after the frames already sent.
func (c *conn) close(from endpoint, f *lockv1.Failure) {
	switch {
	case from == c.endA && c.aOpen:
		c.closeA()
		c.up.send(fin{f: f})
	case from == c.endB && c.bOpen:
		c.closeB()
		c.down.send(fin{f: f})
	}
}

// reset closes the ends that belonged to the exited process p and sends a reset to the peer.
func (c *conn) reset(p *proc) {
	if c.a == p && c.aOpen && c.incA != p.inc {
		c.closeA()
		c.up.send(fin{f: resetFailure})
	}
	if c.b == p && c.bOpen && c.incB != p.inc {
		c.closeB()
		c.down.send(fin{f: resetFailure})
	}
}
