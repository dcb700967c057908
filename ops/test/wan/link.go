package wan

import "time"

// Link is what happens to packets on their way from one region to another. The zero
// value delivers them at once.
type Link struct {
	// Delay is how long the way takes.
	Delay time.Duration
	// Jitter is how much longer it takes at most; each length is as likely as any other.
	Jitter time.Duration
	// Reorder lets jitter change the order of packets. Without it, one that would
	// overtake arrives right behind the one before it.
	Reorder bool
	// Loss is the part of all packets that vanish, 0 to 1.
	Loss float64
	// Cut loses all. What is on its way already arrives.
	Cut bool
	// Queue is how many packets may be on their way; those beyond vanish. 0: DefaultQueue.
	Queue int
}

// DefaultQueue is enough for 100 MB/s over 100 ms.
const DefaultQueue = 8192

// Count is what became of the packets of a link.
type Count struct {
	Relayed, Lost, Overflowed uint64
	// Late is how much longer than it should the way took at most: a machine that is too
	// busy adds distance of its own.
	Late time.Duration
}

// way is a link with what is on it.
type way struct {
	Link
	count  Count
	queued int
	last   int64 // when the one sent last is due, in ns
}

// send tells when a packet sent now is due, or that it vanishes. chance is drawn from
// [0, 1) for each packet, late as well.
func (w *way) send(now int64, chance, late float64) (due int64, ok bool) {
	if w.Cut || chance < w.Loss {
		w.count.Lost++
		return 0, false
	}
	limit := w.Queue
	if limit == 0 {
		limit = DefaultQueue
	}
	if w.queued >= limit {
		w.count.Overflowed++
		return 0, false
	}
	due = now + int64(w.Delay) + int64(late*float64(w.Jitter))
	if !w.Reorder {
		due = max(due, w.last)
	}
	w.last = due
	w.queued++
	return due, true
}

// arrive takes a packet off the way.
func (w *way) arrive(late time.Duration) {
	w.queued--
	w.count.Relayed++
	w.count.Late = max(w.count.Late, late)
}
