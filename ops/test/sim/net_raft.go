package sim

import (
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

// raftLink is one node's stream to a peer for one class of Raft traffic. Like the real transport, it drops
// messages while the stream is down.
type raftLink struct {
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
}

// raftBatch is a frame between nodes.
type raftBatch struct {
	inc  uint64 // the receiver's incarnation when the stream was opened
	msgs []worker.RaftMessage
}

func newRaftLink(n, to *node, class int) *raftLink {
	l := &raftLink{n: n, to: to, class: class}
	l.pipe = pipe{w: n.w, from: n.p, to: to.p, timeout: 13 * second}
	l.onward = l.pipe
	l.onward.sink = func(body any) { l.arrive(body.(*raftBatch)) }
	l.pipe.sink = func(body any) {
		if l.via == nil {
			l.onward.sink(body)
		} else {
			l.forward(body)
		}
	}
	l.pipe.broken, l.onward.broken = l.broken, l.broken
	return l
}

// forward passes a frame on at the relay.
func (l *raftLink) forward(body any) {
	stream := l.pipe.gen
	switch p := l.via.p; {
	case !p.up || p.inc != l.viaInc:
		l.broken()
	case p.paused:
		p.whenAwake(false, func() {
			if l.pipe.gen == stream {
				l.onward.send(body)
			}
		})
	default:
		l.onward.send(body)
	}
}

// open resets the link and schedules its first dial.
func (l *raftLink) open() {
	l.up, l.reportedDown, l.redial = false, true, 50*ms
	l.pipe.purge()
	l.onward.purge()
	l.dialSoon(l.n.w.upTo(20 * ms))
}

func (l *raftLink) dialSoon(d Time) {
	if l.dialling {
		return
	}
	l.dialling = true
	inc := l.n.p.inc
	l.n.w.after(d, func() {
		if l.n.p.inc != inc {
			return
		}
		l.n.p.whenAwake(true, func() { l.dialling = false; l.dial() })
	})
}

func (l *raftLink) dial() {
	w := l.n.w
	if l.up || !l.n.p.up || l.to.dead {
		return
	}
	via, first := l.n.router.relayTo(l.to), l.to
	if l.n.unrelayed || l.to.unrelayed {
		via = nil
	} else if via != nil {
		first = via
	}
	blocked := func(a, b *node) bool {
		return w.net.isCut(a.p.id, b.p.id) || w.net.isCut(b.p.id, a.p.id) || b.p.paused
	}
	switch {
	case blocked(l.n, first) || blocked(first, l.to):
		l.dialSoon(second) // the dial timed out
	case first.running() && l.to.running():
		l.up, l.inc, l.redial = true, l.to.p.inc, 50*ms
		l.via, l.viaInc, l.pipe.to, l.onward.from = via, first.p.inc, first.p, first.p
	default:
		if !l.reportedDown {
			l.reportedDown = true
			for _, o := range l.n.loops {
				o.in.PeersDown = append(o.in.PeersDown, l.to.id)
				o.wake()
			}
		}
		l.dialSoon(l.redial)
		l.redial = min(2*l.redial, second)
	}
}

// broken handles a reset or timeout of the stream: it reports the peer as unreachable and redials.
func (l *raftLink) broken() {
	l.pipe.purge()
	l.onward.purge()
	if !l.up || !l.n.p.up {
		return
	}
	l.up, l.reportedDown = false, false
	l.n.p.whenAwake(false, func() {
		l.n.unreachable(l.to.id)
		l.dialSoon(l.n.w.upTo(20 * ms))
	})
}

func (l *raftLink) send(msgs []worker.RaftMessage) {
	w := l.n.w
	if l.up && max(l.pipe.last, l.onward.last)-w.now > l.pipe.timeout {
		l.broken() // the transport's keepalive would time out
	}
	if !l.up || w.cfg.RaftDrop > 0 && w.chance(w.cfg.RaftDrop) {
		if l.up {
			w.countFault(FaultRaftDrop)
		}
		l.n.unreachable(l.to.id)
		return
	}
	b := w.newBatch(l.inc)
	for i := range msgs {
		m := msgs[i]
		m.Peer = l.n.id
		if w.onRaftMessage != nil {
			w.onRaftMessage(l.n, l.to, m.Msg)
		}
		if w.cfg.Encode {
			m.Msg = recode(m.Msg)
		}
		b.msgs = append(b.msgs, m)
	}
	l.pipe.send(b)
	if w.cfg.RaftDup > 0 && w.chance(w.cfg.RaftDup) {
		w.countFault(FaultRaftDup)
		c := w.newBatch(l.inc)
		c.msgs = append(c.msgs, b.msgs...)
		l.duplicate(c)
	}
}

// duplicate delivers a copy of a frame later and out of order.
func (l *raftLink) duplicate(b *raftBatch) {
	w := l.n.w
	w.after(w.net.delay(l.n.p, l.to.p)+w.upTo(50*ms), func() {
		if !w.net.isCut(l.n.p.id, l.to.p.id) {
			l.arrive(b)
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

func (l *raftLink) arrive(b *raftBatch) {
	t := l.to
	if !t.p.up || t.p.inc != b.inc || !t.running() {
		// The process that accepted the stream has exited, so its host responds with a reset.
		l.n.w.after(l.n.w.net.delay(t.p, l.n.p), func() {
			if l.up && l.inc == b.inc && (l.via != nil || !l.n.w.net.isCut(t.p.id, l.n.p.id)) {
				l.broken()
			}
		})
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
