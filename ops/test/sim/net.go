package sim

import (
	"slices"

	"google.golang.org/protobuf/proto"
)

// network models latency and partitions between hosts. As with TCP, frames sent into a partition are buffered
// and delivered in order after it heals, unless the stream times out first.
type network struct {
	w       *World
	cut     [][]int16 // [from][to]: number of active partitions
	slow    [][]Time  // [from][to]: additional latency
	blocked []*pipe   // pipes blocked by a partition
	// narrow counts, by ordered pair of hosts, the faults that drop the packets above maxPacket.
	narrow  map[[2]int]int
	wan     [maxRegions][maxRegions]wanLink
	wanCuts int // number of active partitions over all WAN links
	changes int // counts the changes of partitions and added latencies

	losses      []*packetLoss
	connections map[tcpKey]*tcpConn // those that have met packet loss
}

func (n *network) grow(size int) {
	for len(n.cut) < size {
		n.cut, n.slow = append(n.cut, nil), append(n.slow, nil)
	}
	for i := range n.cut {
		for len(n.cut[i]) < size {
			n.cut[i], n.slow[i] = append(n.cut[i], 0), append(n.slow[i], 0)
		}
	}
}

func (n *network) isCut(from, to int) bool {
	return n.cut[from][to] > 0 || n.wanCuts > 0 && n.wan[n.w.procs[from].region][n.w.procs[to].region].cuts > 0
}

// cutOneWay adds (delta = 1) or removes (delta = -1) a one-way partition between two hosts.
func (n *network) cutOneWay(from, to int, delta int16) {
	if from == to {
		return
	}
	n.changes++
	n.cut[from][to] += delta
	if delta < 0 && !n.isCut(from, to) {
		n.release(func(p *pipe) bool { return p.from.id == from && p.to.id == to })
	}
}

// maxPacket is the size of the largest frame that passes a link that drops large packets.
const maxPacket = 1400

// dropsLarge reports whether large packets are lost between two hosts.
func (n *network) dropsLarge(a, b *proc) bool {
	return len(n.narrow) > 0 && n.narrow[[2]int{a.id, b.id}] > 0
}

// frameSize returns the encoded size of a frame.
func frameSize(body any) (size int) {
	switch f := body.(type) {
	case proto.Message:
		size = proto.Size(f)
	case *raftBatch:
		for _, m := range f.msgs {
			size += proto.Size(m.Msg)
		}
	}
	return size
}

// isolate adds (delta = 1) or removes (delta = -1) a two-way partition between a host and all others.
func (n *network) isolate(id int, delta int16) {
	for o := range n.cut {
		n.cutOneWay(id, o, delta)
		n.cutOneWay(o, id, delta)
	}
}

func (n *network) release(which func(*pipe) bool) {
	n.blocked = slices.DeleteFunc(n.blocked, func(p *pipe) bool {
		if !which(p) {
			return false
		}
		p.blocked = false
		// Delivery resumes with the next TCP retransmission.
		n.w.q.push(n.w.now+n.w.upTo(200*ms), p, p.gen)
		return true
	})
}

// delay returns a random one-way latency for a message whose connection is not modelled, including retransmissions.
func (n *network) delay(from, to *proc) Time {
	d, loss, waited := n.latency(from, to), n.lossRate(from, to), Time(0)
	for rto := minRTO + 2*d; loss > 0 && rto < 10*second && n.w.chance(loss); rto *= 2 {
		waited += rto
	}
	n.w.availability.late(from, to, waited)
	return d + waited
}

// latency returns a random one-way latency for a packet.
func (n *network) latency(from, to *proc) Time {
	w := n.w
	if from == to {
		return 10*us + w.upTo(20*us)
	}
	d := w.cfg.Latency + w.upTo(w.cfg.Jitter)
	usual := d
	d += n.slow[from.id][to.id]
	if w.cfg.Spikes > 0 && w.chance(w.cfg.Spikes) {
		d += w.upTo(400 * ms)
	}
	if from.region != to.region {
		d += n.wan[from.region][to.region].delay(w)
		usual += n.wan[from.region][to.region].latency
	}
	w.availability.late(from, to, d-usual)
	return d
}

// addedLatency returns the latency that faults currently add to every frame from one host to another.
func (n *network) addedLatency(from, to *proc) Time {
	return n.slow[from.id][to.id] + n.wan[from.region][to.region].extra
}

// pipe carries frames one way, in order.
type pipe struct {
	w         *World
	from, to  *proc
	last      Time // arrival time of the newest frame
	queue     []packet
	head      int
	armed     bool
	gen       uint64 // incremented by purge to invalidate scheduled deliveries
	blocked   bool
	stalled   bool // it delivers nothing, and does not time out
	blockedAt Time // time at which a partition blocked the pipe
	sink      func(body any)
	// broken is called when the pipe has been blocked for longer than timeout.
	broken  func()
	timeout Time
	// class and toDialer identify the connection and its direction.
	class    tcpClass
	toDialer bool
}

type packet struct {
	at        Time
	body      any
	inTransit *bool // set only on a lossy link, in place of at
}

func (p *pipe) send(body any) {
	if p.w.net.lossy(p.from, p.to) {
		p.sendLossy(body)
		return
	}
	at := max(p.w.now+p.w.net.latency(p.from, p.to), p.last)
	p.last = at
	p.queue = append(p.queue, packet{at: at, body: body})
	p.arm(at)
}

func (p *pipe) arm(at Time) {
	if !p.armed {
		p.armed = true
		p.w.q.push(at, p, p.gen)
	}
}

func (p *pipe) fire(gen uint64) {
	if gen != p.gen {
		return
	}
	for p.head < len(p.queue) {
		if at := p.queue[p.head].at; at > p.w.now {
			p.w.q.push(at, p, gen)
			return
		}
		if inTransit := p.queue[p.head].inTransit; inTransit != nil && *inTransit {
			p.armed = false
			return
		}
		if p.stalled {
			return
		}
		if p.w.net.isCut(p.from.id, p.to.id) ||
			p.w.net.dropsLarge(p.from, p.to) && frameSize(p.queue[p.head].body) > maxPacket {
			if !p.blocked {
				p.blocked, p.blockedAt = true, p.w.now
				p.w.net.blocked = append(p.w.net.blocked, p)
			}
			return
		}
		body := p.queue[p.head].body
		p.queue[p.head] = packet{}
		p.head++
		p.sink(body)
		if gen != p.gen {
			return
		}
	}
	p.queue, p.head, p.armed = p.queue[:0], 0, false
}

// stall blocks the pipe until resume is called, like a proxy that acknowledges data without passing it on.
func (p *pipe) stall() (resume func()) {
	p.stalled = true
	return func() {
		p.stalled = false
		if p.armed {
			p.w.q.push(p.w.now, p, p.gen)
		}
	}
}

// purge drops all frames in flight, so that the frames of a new connection do not queue behind them.
func (p *pipe) purge() {
	clear(p.queue)
	p.queue, p.head, p.last, p.armed = p.queue[:0], 0, 0, false
	p.gen++
	if p.blocked {
		p.blocked = false
		p.w.net.blocked = slices.DeleteFunc(p.w.net.blocked, func(o *pipe) bool { return o == p })
	}
}

// expireBlocked breaks the pipes that a partition has blocked for longer than their timeout. It runs once per
// second.
func (n *network) expireBlocked() {
	for _, p := range slices.Clone(n.blocked) {
		if p.blocked && p.timeout > 0 && n.w.now-p.blockedAt > p.timeout && p.broken != nil {
			p.broken()
		}
	}
}

// transmit models one message: it runs f on the receiving process after the network delay plus extraDelay.
// Like TCP, it retries during a partition, for up to 13 s.
func (w *World) transmit(from, to *proc, extraDelay Time, f func()) {
	if w.net.lossy(from, to) {
		w.net.connection(from, to, tcpCalls).send(from, 0, func(delivered bool) {
			if delivered {
				w.after(extraDelay, func() { to.whenAwake(false, f) })
			}
		})
		return
	}
	until := w.now + extraDelay + 13*second
	var arrive func()
	arrive = func() {
		if !w.net.isCut(from.id, to.id) {
			to.whenAwake(false, f)
		} else if w.now < until {
			w.after(100*ms+w.upTo(200*ms), arrive)
		}
	}
	w.after(extraDelay+w.net.delay(from, to), arrive)
}
