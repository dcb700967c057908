package wan

import (
	"cmp"
	"time"
)

// Link configures one direction between two regions. The zero value delivers packets immediately.
type Link struct {
	// Delay is the one-way latency.
	Delay time.Duration
	// Jitter is the maximum of a uniformly distributed extra delay.
	Jitter time.Duration
	// Reorder lets jitter reorder packets. Otherwise the link is FIFO.
	Reorder bool
	// Loss is the probability that a packet is dropped, from 0 to 1.
	Loss float64
	// Cut drops all new packets. Packets in flight are still delivered.
	Cut bool
	// CutPort, if not 0, drops the new TCP and UDP packets with that destination port.
	CutPort uint16
	// MaxPacket, if not 0, drops the new packets of more bytes without notice, as a path with a wrong MTU can.
	MaxPacket int
	// Queue limits the packets in flight; the excess is dropped. Zero means DefaultQueue.
	Queue int
}

// DefaultQueue is enough for 100 MB/s over 100 ms.
const DefaultQueue = 8192

// Stats are the packet counters of a link.
type Stats struct {
	Relayed, Lost, Overflowed uint64
	// These divide the bytes of the relayed packets: TCP's payload in packets of the MTU and in smaller ones, its
	// headers with those of IP, and the packets of other protocols.
	FullTCPBytes, SmallTCPBytes, TCPHeaderBytes, OtherBytes uint64
	// MaxLag is the longest time by which a delivery missed its schedule. It grows when the machine is
	// overloaded.
	MaxLag time.Duration
}

// linkState is a Link with its packets in flight.
type linkState struct {
	Link
	stats    Stats
	inFlight int
	last     int64 // delivery time of the latest packet, in ns
}

// send returns the delivery time of a packet sent now, or false if it is dropped. lossDraw and jitterDraw are
// uniform random numbers in [0, 1).
func (w *linkState) send(now int64, lossDraw, jitterDraw float64) (due int64, ok bool) {
	if w.Cut || lossDraw < w.Loss {
		w.stats.Lost++
		return 0, false
	}
	if w.inFlight >= cmp.Or(w.Queue, DefaultQueue) {
		w.stats.Overflowed++
		return 0, false
	}
	due = now + int64(w.Delay) + int64(jitterDraw*float64(w.Jitter))
	if !w.Reorder {
		due = max(due, w.last)
	}
	w.last = due
	w.inFlight++
	return due, true
}

// arrive records the delivery of a packet.
func (w *linkState) arrive(late time.Duration) {
	w.inFlight--
	w.stats.Relayed++
	w.stats.MaxLag = max(w.stats.MaxLag, late)
}
