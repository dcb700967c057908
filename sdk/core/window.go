package core

import "container/list"

// A window limits the attempts in flight of one class of calls, and queues the other calls in FIFO order. An attempt
// has its slot until it has a reply or is late, so calls to an unavailable shard do not keep others waiting.
//
// The limit adapts like TCP's congestion window: a rejection for overload halves it, once for all attempts that were
// in flight, and each success adds one. Queued calls cost the servers nothing, so the rate of rejections does not grow
// with their number.
type window struct {
	limit, maxLimit int
	inUse           int
	queue           list.List // of *call

	shrunkAt Time
	// setbacks counts the reductions since the latest success, and rejection is the cause of the latest.
	setbacks  int
	rejection failure
}

func newWindow(limit int) window { return window{limit: limit, maxLimit: limit} }

func (w *window) hasRoom() bool { return w.inUse < w.limit }

// shrink handles the rejection of an attempt that was sent at the given time.
func (w *window) shrink(f failure, sentAt, now Time) {
	if sentAt >= w.shrunkAt {
		w.limit, w.shrunkAt, w.rejection = max(min(w.limit, w.inUse)/2, 1), now+1, f
		w.setbacks++
	}
}

func (w *window) grow() {
	w.limit, w.setbacks, w.rejection = min(w.limit+1, w.maxLimit), 0, failure{}
}
