package core

import (
	"container/list"
	"time"
)

// This file follows the section Flow control of the client protocol.
const (
	// defaultWindow applies until a gateway has set a window.
	defaultWindow = 4
	// maxBacklogSlots bounds window.backlogSlots.
	maxBacklogSlots = 8
	slotTime        = 2 * time.Second
)

// A window counts the calls that have a slot, and queues the calls that wait for a slot.
type window struct {
	shard uint32 // the stalled shard whose calls it has, or 0
	inUse int

	// started has the calls that continue or end earlier work, and fresh the new work. lost has the releases of lost
	// holds, of which an outage causes so many that new work must not wait for all of them. All are oldest first.
	started, fresh, lost list.List
	lostTurn             bool
	// patience is how long a caller has waited in fresh before it gave up. It applies until patienceEnd.
	patience    time.Duration
	patienceEnd Time
}

func (w *window) queued() int { return w.started.Len() + w.fresh.Len() + w.lost.Len() }

func (w *window) idle() bool { return w.inUse+w.queued() == 0 }

// backlogSlots returns the slots that queued started work may use however small the gateway's window is. That window
// can shrink to 1 while dozens of acquires are in flight, and their releases would outlast their leases in a single
// slot (TestOverload). A single release gets no extra slot, or each client of an overloaded fleet would have two calls
// in the gateway's queue (TestScaleModestAmongManyAccounts).
func (w *window) backlogSlots() int {
	if w.shard != 0 {
		return 0
	}
	return min(w.started.Len(), maxBacklogSlots)
}

// next returns the queued call that gets the next slot. Started work goes first, and the two other queues take turns.
//
// While callers are giving up in the queue of new work, the oldest caller is about to give up too, so the newest call
// gets the slot. The exception is an oldest call that has waited twice as long as the caller that gave up, because the
// oldest call evidently has a longer timeout.
func (w *window) next(now Time) *call {
	if first := w.started.Front(); first != nil {
		return first.Value.(*call)
	}
	w.lostTurn = w.lost.Len() > 0 && (!w.lostTurn || w.fresh.Len() == 0)
	if w.lostTurn {
		return w.lost.Front().Value.(*call)
	}
	oldest := w.fresh.Front().Value.(*call)
	if now < w.patienceEnd && now-oldest.queuedAt < 2*w.patience {
		return w.fresh.Back().Value.(*call)
	}
	return oldest
}

// onAbandoned records that a caller has given up after waiting in fresh.
func (w *window) onAbandoned(waited time.Duration, now Time) {
	if now+waited > w.patienceEnd {
		w.patience, w.patienceEnd = waited, now+waited
	}
}
