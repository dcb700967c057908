package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/internal/network/rpc"
)

// This file models TCP on links that lose packets, after Linux with Reno: selective acknowledgements, RACK and tail
// loss probes (RFC 8985), and a retransmission timeout with exponential backoff (RFC 6298). Each connection stalls on
// its own, so probes can pass while a Raft stream to the same node waits. To save events, other links bypass the model.

const (
	minRTO        = 200 * ms
	synInterval   = second
	initialWindow = 10 // segments
	frameOverhead = 30 // bytes of HTTP/2 and gRPC headers
)

// tcpClass distinguishes the connections that one process opens to another, as relay.Pool and the Raft transport do.
type tcpClass uint8

const (
	tcpCalls       tcpClass = iota // unary calls, probes, and all that a relay forwards
	tcpExchange                    // the streams of a gateway
	tcpRaftToRelay                 // Raft streams on their way to a relay
	tcpRaftControl
	tcpRaftAppend
	tcpSession
	tcpUnary // the calls of a client's scripts
)

// ackTimeouts has the dialer's TCP_USER_TIMEOUT.
var ackTimeouts = [...]Time{
	tcpCalls: 2 * second, tcpExchange: 2 * second, tcpRaftToRelay: 2 * second,
	tcpRaftControl: 3 * second, tcpRaftAppend: 3 * second, tcpSession: 20 * second, tcpUnary: 20 * second,
}

type tcpKey struct {
	dialer, listener       *proc
	dialerInc, listenerInc uint64
	class                  tcpClass
}

// tcpConn is a connection. After a reset, its next use establishes it again.
type tcpConn struct {
	w *World
	tcpKey
	out, in *tcpFlow // from and to the dialer
	state   tcpState
	resets  int
	// streams has the pipes that a reset breaks.
	streams []pipeGeneration
}

type tcpState uint8

const (
	tcpEstablished tcpState = iota // a connection is assumed to be older than the packet loss
	tcpClosed
	tcpConnecting
)

type pipeGeneration struct {
	p   *pipe
	gen uint64
}

// tcpFlow is one direction of a connection.
type tcpFlow struct {
	c          *tcpConn
	reverse    *tcpFlow
	from, to   *proc
	ackTimeout Time
	segments   []*segment // from the oldest that is not acknowledged
	// window and threshold are the congestion window and the slow start threshold, in segments.
	window, threshold float64
	srtt, rttVar      Time
	backoff           int
	probed            bool // a tail loss probe has been sent since the last progress
	reducedAt         Time // the loss of a segment sent before this time does not reduce the window again
	lastArrival       Time
	timer             int // incremented to cancel the timer
}

type segment struct {
	size int
	// frames has the callbacks of the undelivered frames that end in this segment.
	frames []func(delivered bool)
	// The times of the latest transmission, the first retransmission and the first arrival, or 0.
	sentAt, resentAt, receivedAt Time
	inFlight, acked              bool
}

// connection returns the connection of a class between the current incarnations of two processes.
func (n *network) connection(dialer, listener *proc, class tcpClass) *tcpConn {
	key := tcpKey{dialer, listener, dialer.inc, listener.inc, class}
	if n.connections[key] == nil {
		c := &tcpConn{w: n.w, tcpKey: key}
		c.initFlows()
		n.connections[key] = c
	}
	return n.connections[key]
}

// replaceConnection makes later frames use a new connection, which needs a handshake.
func (n *network) replaceConnection(dialer, listener *proc, class tcpClass) {
	delete(n.connections, n.connection(dialer, listener, class).tcpKey)
	n.connection(dialer, listener, class).state = tcpClosed
}

func (c *tcpConn) initFlows() {
	rtt := c.w.net.latency(c.dialer, c.listener) + c.w.net.latency(c.listener, c.dialer)
	flow := func(from, to *proc, ackTimeout Time) *tcpFlow {
		return &tcpFlow{c: c, from: from, to: to, ackTimeout: ackTimeout, window: initialWindow, srtt: rtt}
	}
	c.out = flow(c.dialer, c.listener, ackTimeouts[c.class])
	c.in = flow(c.listener, c.dialer, max(ackTimeouts[c.class], rpc.PingTimeout))
	c.out.reverse, c.in.reverse = c.in, c.out
}

// after runs f after d, unless the connection is reset first.
func (c *tcpConn) after(d Time, f func()) {
	resets := c.resets
	c.w.after(d, func() {
		if c.resets == resets {
			f()
		}
	})
}

// send calls done when a frame and all earlier ones have reached the other host, or the connection has been reset.
func (c *tcpConn) send(from *proc, size int, done func(delivered bool)) {
	if c.state == tcpClosed {
		c.state = tcpConnecting
		c.sendSYN()
		c.after(rpc.ConnectTimeout, func() {
			if c.state == tcpConnecting {
				c.reset()
			}
		})
	}
	if from == c.dialer {
		c.out.write(size, done)
	} else {
		c.in.write(size, done)
	}
}

// sendSYN performs the handshake. gRPC uses a connection once the listener's HTTP/2 settings have arrived.
func (c *tcpConn) sendSYN() {
	if c.out.drops() || c.in.drops() {
		c.w.availability.late(c.dialer, c.listener, synInterval)
		c.after(synInterval, c.sendSYN)
		return
	}
	c.after(c.out.srtt*3/2, func() {
		c.in.write(0, func(delivered bool) {
			if delivered {
				c.state = tcpEstablished
				c.out.flush()
			}
		})
	})
}

// reset fails the connection's streams and calls. Unlike real hosts, both ends learn of it at once. As in
// relay.Pool, the dialer's other connections to a node end with that of its probes.
func (c *tcpConn) reset() {
	if key := c.tcpKey; key.class == tcpCalls && c.state == tcpEstablished {
		for key.class = tcpExchange; key.class <= tcpRaftAppend; key.class++ {
			if other := c.w.net.connections[key]; other != nil && other.state == tcpEstablished {
				other.reset()
			}
		}
	}
	segments, streams := slices.Concat(c.out.segments, c.in.segments), c.streams
	c.resets++
	c.state, c.streams = tcpClosed, nil
	c.initFlows()
	for _, s := range streams {
		if s.p.gen == s.gen {
			s.p.broken()
		}
	}
	for _, s := range segments {
		s.finish(false)
	}
}

func (s *segment) finish(delivered bool) {
	frames := s.frames
	s.frames = nil
	for _, done := range frames {
		done(delivered)
	}
}

func (f *tcpFlow) write(size int, done func(delivered bool)) {
	var last *segment
	if len(f.segments) > 0 {
		last = f.segments[len(f.segments)-1]
	}
	for size += frameOverhead; size > 0; {
		if last == nil || last.sentAt != 0 || last.size == maxPacket {
			last = &segment{}
			f.segments = append(f.segments, last)
		}
		n := min(size, maxPacket-last.size)
		last.size, size = last.size+n, size-n
	}
	last.frames = append(last.frames, done)
	f.flush()
}

// flush sends the lost and the new segments that fit into the congestion window.
func (f *tcpFlow) flush() {
	if len(f.segments) == 0 || f == f.c.out && f.c.state != tcpEstablished {
		return
	}
	if f.segments[0].sentAt == 0 {
		f.startTimer()
	}
	room := int(f.window)
	for _, s := range f.segments {
		if s.inFlight {
			room--
		}
	}
	for _, s := range f.segments {
		if room > 0 && !s.inFlight && !s.acked {
			f.transmit(s)
			room--
		}
	}
}

func (f *tcpFlow) drops() bool {
	n := &f.c.w.net
	return n.isCut(f.from.id, f.to.id) || n.w.chance(n.lossRate(f.from, f.to))
}

// transmit sends a packet that acknowledges all that its sender has received. It carries s unless that is nil.
func (f *tcpFlow) transmit(s *segment) {
	w, sentAt := f.c.w, f.c.w.now
	if s != nil {
		if s.sentAt != 0 && s.resentAt == 0 {
			s.resentAt = sentAt
		}
		s.sentAt, s.inFlight = sentAt, true
	}
	if f.drops() || s != nil && s.size == maxPacket && w.net.dropsLarge(f.from, f.to) {
		return
	}
	f.lastArrival = max(f.lastArrival, sentAt+w.net.latency(f.from, f.to))
	f.c.after(f.lastArrival-sentAt, func() {
		f.reverse.acknowledge(sentAt)
		if s != nil {
			f.receive(s)
		}
	})
}

func (f *tcpFlow) receive(s *segment) {
	if s.receivedAt == 0 {
		s.receivedAt = f.c.w.now
	}
	f.reverse.transmit(nil)
	for _, s := range f.segments {
		if s.receivedAt == 0 {
			return
		}
		s.finish(true)
	}
}

// acknowledge handles an acknowledgement of the segments that had arrived by the given time.
func (f *tcpFlow) acknowledge(asOf Time) {
	var newest Time
	now := f.c.w.now
	for _, s := range f.segments {
		if s.acked || s.receivedAt == 0 || s.receivedAt > asOf {
			continue
		}
		if newest == 0 && s.resentAt == 0 {
			deviation := now - s.sentAt - f.srtt
			f.srtt += deviation / 8
			f.rttVar += (deviation.Abs() - f.rttVar) / 4
		}
		s.acked, s.inFlight, newest = true, false, max(newest, s.sentAt)
		if f.window < f.threshold {
			f.window++
		} else {
			f.window += 1 / f.window
		}
	}
	for _, s := range f.segments {
		if s.inFlight && s.receivedAt == 0 && s.sentAt < newest {
			s.inFlight = false
			f.reduceWindow(s)
		}
	}
	if len(f.segments) > 0 && f.segments[0].acked {
		for len(f.segments) > 0 && f.segments[0].acked {
			f.segments = f.segments[1:]
		}
		f.backoff, f.probed = 0, false
		f.startTimer()
	}
	f.flush()
}

func (f *tcpFlow) reduceWindow(lost *segment) {
	if lost.sentAt >= f.reducedAt {
		f.threshold, f.reducedAt = max(f.window/2, 2), f.c.w.now
		f.window = min(f.window, f.threshold)
	}
}

// startTimer restarts the retransmission timer, or stops it if all segments are acknowledged.
func (f *tcpFlow) startTimer() {
	f.timer++
	if len(f.segments) == 0 {
		return
	}
	w, timer := f.c.w, f.timer
	d := (f.srtt + max(minRTO, 4*f.rttVar)) << f.backoff
	if resentAt := f.segments[0].resentAt; resentAt != 0 {
		d = min(d, resentAt+f.ackTimeout-w.now)
		w.availability.late(f.from, f.to, w.now-resentAt+minRTO+d)
	}
	f.c.after(d, func() {
		if f.timer == timer {
			f.timeOut()
		}
	})
}

func (f *tcpFlow) timeOut() {
	switch first := f.segments[0]; {
	case first.resentAt != 0 && f.c.w.now-first.resentAt >= f.ackTimeout:
		f.c.reset()
		return
	case first.resentAt == 0 && !f.probed:
		f.probed = true
		next := slices.IndexFunc(f.segments, func(s *segment) bool { return s.sentAt == 0 })
		if next < 0 {
			next = len(f.segments) - 1
		}
		if f.segments[next].acked {
			next = 0
		}
		f.transmit(f.segments[next])
	default:
		f.reduceWindow(first)
		f.window = 1
		f.backoff++
		for _, s := range f.segments {
			s.inFlight = false
		}
		f.transmit(first)
	}
	f.startTimer()
}
