package sim

import "slices"

// packetLoss is a fault that drops a fraction of the packets on the links that it selects.
type packetLoss struct {
	rate    float64
	affects func(from, to *proc) bool
}

// losePackets drops a fraction of the packets on the selected one-way links until heal is called.
func (w *World) losePackets(rate float64, affects func(from, to *proc) bool) (heal func()) {
	n, l := &w.net, &packetLoss{rate, affects}
	n.changes++
	n.losses = append(n.losses, l)
	return func() {
		n.changes++
		n.losses = slices.DeleteFunc(n.losses, func(o *packetLoss) bool { return o == l })
	}
}

// losePacketsAround drops a fraction of the packets that leave or enter a group of hosts until heal is called.
func (w *World) losePacketsAround(inside func(*proc) bool, rate float64, outbound, inbound bool) (heal func()) {
	return w.losePackets(rate, func(from, to *proc) bool {
		return inside(from) != inside(to) && (outbound && inside(from) || inbound && inside(to))
	})
}

func (n *network) lossRate(from, to *proc) (rate float64) {
	for _, l := range n.losses {
		if from != to && l.affects(from, to) {
			rate = max(rate, l.rate)
		}
	}
	return rate
}

// lossy reports whether a link loses packets in either direction.
func (n *network) lossy(a, b *proc) bool {
	return len(n.losses) > 0 && n.lossRate(a, b)+n.lossRate(b, a) > 0
}

// lossyPath is like lossy for the path through a relay, or the direct one if via is nil.
func (n *network) lossyPath(from *proc, via, to *node) bool {
	if via == nil {
		return n.lossy(from, to.p)
	}
	return n.lossy(from, via.p) || n.lossy(via.p, to.p)
}

// tcpCall is a request and its response on a lossy path.
type tcpCall struct {
	from    *proc
	via, to *node    // via is nil for the direct path
	class   tcpClass // of the first connection
	size    int      // of the request and of the response, in bytes
	// serve, if set, runs on the target.
	serve func()
}

// call runs done on the caller when the response arrives or a connection fails. If a process exits, done may never run.
func (n *network) call(q tcpCall, done func(ok bool)) {
	next := q.to
	if q.via != nil {
		next = q.via
	}
	c := n.connection(q.from, next.p, q.class)
	resets := c.resets
	finish := func(ok bool) {
		if q.from.inc == c.dialerInc {
			q.from.whenAwake(false, func() { done(ok) })
		}
	}
	respond := func(ok bool) {
		if c.resets != resets {
			finish(false)
			return
		}
		c.send(next.p, q.size, func(delivered bool) { finish(ok && delivered) })
	}
	c.send(q.from, q.size, func(delivered bool) {
		if !delivered || !next.running() || next.p.inc != c.listenerInc {
			finish(false)
			return
		}
		next.p.whenAwake(false, func() {
			if q.via != nil {
				n.call(tcpCall{from: next.p, to: q.to, size: q.size, serve: q.serve}, respond)
				return
			}
			if q.serve != nil {
				q.serve()
			}
			respond(true)
		})
	})
}

// sendLossy queues a frame, and holds it back until the pipe's connection has delivered it.
func (p *pipe) sendLossy(body any) {
	dialer, listener := p.from, p.to
	if p.toDialer {
		dialer, listener = listener, dialer
	}
	c, stream, inTransit := p.w.net.connection(dialer, listener, p.class), pipeGeneration{p, p.gen}, new(true)
	if !slices.Contains(c.streams, stream) {
		c.streams = append(c.streams, stream)
	}
	p.queue = append(p.queue, packet{body: body, inTransit: inTransit})
	c.send(p.from, frameSize(body), func(delivered bool) {
		if delivered && p.gen == stream.gen {
			*inTransit = false
			p.arm(p.w.now)
		}
	})
}
