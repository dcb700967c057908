package sim

import (
	"cmp"

	"github.com/mortise-lock/mortise/node/worker"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Raft traffic classes. Each has its own stream, so messages of different classes can be reordered.
const (
	classControl = iota
	classAppend
	classes
)

// raftStream is one node's stream to a peer for one class of Raft traffic. Like the real transport, it drops
// messages while the stream is down.
type raftStream struct {
	n            *node
	to           *node
	class        int
	up           bool
	redial       Time
	reportedDown bool // PeersDown was reported since the stream broke
	inc          uint64
	dialling     bool
	// pipe leads to the peer, or to the relay via if that is not nil. onward then leads from the relay to the peer.
	pipe, onward pipe
	via          *node
	viaInc       uint64
	handshakes   int // incremented when a handshake begins or ends
}

// raftBatch is a frame between nodes.
type raftBatch struct {
	inc  uint64 // the receiver's incarnation when the stream was opened
	msgs []worker.RaftMessage
}

// newRaftStreams returns the streams of all classes from n to a peer.
func newRaftStreams(n, to *node) [classes]*raftStream {
	return [classes]*raftStream{newRaftStream(n, to, classControl), newRaftStream(n, to, classAppend)}
}

func newRaftStream(n, to *node, class int) *raftStream {
	rs := &raftStream{n: n, to: to, class: class}
	rs.pipe = pipe{w: n.w, from: n.p, to: to.p, timeout: 13 * second}
	rs.onward = rs.pipe
	rs.onward.sink = func(body any) { rs.arrive(body.(*raftBatch)) }
	rs.pipe.sink = func(body any) {
		if rs.via == nil {
			rs.onward.sink(body)
		} else {
			rs.forward(body)
		}
	}
	rs.pipe.broken, rs.onward.broken = rs.broken, rs.broken
	return rs
}

// forward passes a frame on at the relay.
func (rs *raftStream) forward(body any) {
	stream := rs.pipe.gen
	switch p := rs.via.p; {
	case !p.up || p.inc != rs.viaInc:
		rs.broken()
	case p.paused:
		p.whenAwake(false, func() {
			if rs.pipe.gen == stream {
				rs.onward.send(body)
			}
		})
	default:
		rs.onward.send(body)
	}
}

// open resets the stream and schedules its first dial.
func (rs *raftStream) open() {
	rs.up, rs.reportedDown, rs.redial = false, true, 50*ms
	rs.pipe.purge()
	rs.onward.purge()
	rs.dialSoon(rs.n.w.upTo(20 * ms))
}

func (rs *raftStream) dialSoon(d Time) {
	if rs.dialling {
		return
	}
	rs.dialling = true
	inc := rs.n.p.inc
	rs.n.w.after(d, func() {
		if rs.n.p.inc != inc {
			return
		}
		rs.n.p.whenAwake(true, func() { rs.dialling = false; rs.dial() })
	})
}

func (rs *raftStream) dial() {
	w := rs.n.w
	if rs.up || !rs.n.p.up || rs.to.dead {
		return
	}
	via, first := rs.n.router.relayTo(rs.to), rs.to
	if rs.n.unrelayed || rs.to.unrelayed {
		via = nil
	} else if via != nil {
		first = via
	}
	blocked := func(a, b *node) bool {
		return w.net.isCut(a.p.id, b.p.id) || w.net.isCut(b.p.id, a.p.id) || b.p.paused
	}
	switch {
	case blocked(rs.n, first) || blocked(first, rs.to):
		rs.dialSoon(second) // the dial timed out
	case !first.running() || !rs.to.running() || forked(rs.n.currentMap, rs.to.currentMap):
		rs.dialFailed()
	case w.net.lossyPath(rs.n.p, via, rs.to):
		rs.shakeHands(via)
	default:
		rs.established(via)
	}
}

// shakeHands opens the stream on a path that loses packets.
func (rs *raftStream) shakeHands(via *node) {
	const handshakeTimeout = 5 * second
	rs.handshakes++
	handshake, stream := rs.handshakes, rs.pipe.gen
	done := func(ok bool) {
		if rs.up || rs.handshakes != handshake {
			return
		}
		rs.handshakes++
		switch {
		case rs.pipe.gen != stream: // the path was replaced
			rs.dialSoon(0)
		case ok:
			rs.established(via)
		default:
			rs.dialFailed()
		}
	}
	rs.n.w.net.call(tcpCall{from: rs.n.p, via: via, to: rs.to, class: rs.tcpClass(via)}, done)
	rs.n.p.later(handshakeTimeout, func() { done(false) })
}

func (rs *raftStream) tcpClass(via *node) tcpClass {
	if via != nil {
		return tcpRaftToRelay
	}
	return tcpRaftControl + tcpClass(rs.class)
}

func (rs *raftStream) established(via *node) {
	first := cmp.Or(via, rs.to)
	rs.up, rs.inc, rs.redial, rs.pipe.class = true, rs.to.p.inc, 50*ms, rs.tcpClass(via)
	rs.via, rs.viaInc, rs.pipe.to, rs.onward.from = via, first.p.inc, first.p, first.p
}

func (rs *raftStream) dialFailed() {
	if !rs.reportedDown {
		rs.reportedDown = true
		for _, o := range rs.n.loops {
			o.in.PeersDown = append(o.in.PeersDown, rs.to.id)
			o.wake()
		}
	}
	rs.dialSoon(rs.redial)
	rs.redial = min(2*rs.redial, second)
}

// broken handles a reset or timeout of the stream: it reports the peer as unreachable and redials.
func (rs *raftStream) broken() {
	rs.pipe.purge()
	rs.onward.purge()
	if !rs.up || !rs.n.p.up {
		return
	}
	rs.up, rs.reportedDown = false, false
	rs.n.p.whenAwake(false, func() {
		rs.n.unreachable(rs.to.id)
		rs.dialSoon(rs.n.w.upTo(20 * ms))
	})
}

func (rs *raftStream) send(msgs []worker.RaftMessage) {
	w := rs.n.w
	if rs.up && max(rs.pipe.last, rs.onward.last)-w.now > rs.pipe.timeout {
		rs.broken() // the transport's keepalive would time out
	}
	if !rs.up || w.cfg.RaftDrop > 0 && w.chance(w.cfg.RaftDrop) {
		if rs.up {
			w.countFault(FaultRaftDrop)
		}
		rs.n.unreachable(rs.to.id)
		return
	}
	b := w.newBatch(rs.inc)
	for i := range msgs {
		m := msgs[i]
		m.Peer, m.WallMS = rs.n.id, rs.n.p.wallMS()
		if w.onRaftMessage != nil {
			w.onRaftMessage(rs.n, rs.to, m.Msg)
		}
		if w.cfg.Encode {
			m.Msg = recode(m.Msg)
		}
		b.msgs = append(b.msgs, m)
	}
	rs.pipe.send(b)
	if w.cfg.RaftDup > 0 && w.chance(w.cfg.RaftDup) {
		w.countFault(FaultRaftDup)
		c := w.newBatch(rs.inc)
		c.msgs = append(c.msgs, b.msgs...)
		rs.duplicate(c)
	}
}

// duplicate delivers a copy of a frame later and out of order.
func (rs *raftStream) duplicate(b *raftBatch) {
	w := rs.n.w
	w.after(w.net.delay(rs.n.p, rs.to.p)+w.upTo(50*ms), func() {
		if !w.net.isCut(rs.n.p.id, rs.to.p.id) {
			rs.arrive(b)
		}
	})
}

func recode(m *raftpb.Message) *raftpb.Message {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	out := new(raftpb.Message)
	if err := proto.Unmarshal(b, out); err != nil {
		panic(err)
	}
	return out
}

func (rs *raftStream) arrive(b *raftBatch) {
	t := rs.to
	if !t.p.up || t.p.inc != b.inc || !t.running() {
		// The process that accepted the stream has exited, so its host responds with a reset.
		rs.n.w.after(rs.n.w.net.delay(t.p, rs.n.p), func() {
			if rs.up && rs.inc == b.inc && (rs.via != nil || !rs.n.w.net.isCut(t.p.id, rs.n.p.id)) {
				rs.broken()
			}
		})
		return
	}
	if rs.up && forked(rs.n.currentMap, t.currentMap) {
		rs.broken()
		return
	}
	if t.p.paused {
		t.p.whenAwake(false, func() { t.deliver(b) })
		return
	}
	t.deliver(b)
}

func (w *World) newBatch(inc uint64) *raftBatch {
	if n := len(w.batches); n > 0 {
		b := w.batches[n-1]
		w.batches = w.batches[:n-1]
		b.inc = inc
		return b
	}
	return &raftBatch{inc: inc, msgs: make([]worker.RaftMessage, 0, 16)}
}

func (w *World) freeBatch(b *raftBatch) {
	clear(b.msgs)
	b.msgs = b.msgs[:0]
	w.batches = append(w.batches, b)
}
