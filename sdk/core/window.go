package core

import (
	"container/list"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file follows the section Flow control of the client protocol, which gives the reasons for these values.
const (
	baseSlots    = 4
	stalledSlots = 1
	maxSlots     = 1024
	creditTime   = 500 * time.Millisecond
	slotTime     = 2 * time.Second
)

// A window limits the attempts in flight of some calls, and queues the other calls.
//
// A window has its base number of slots, plus one slot for each response within the last creditTime. By Little's law,
// those attempts add at most creditTime to the servers' queues, however fast the servers are and however many clients
// they have.
type window struct {
	shard       uint32 // the stalled shard whose calls it has, or 0
	base, inUse int
	resting     int // the slots that stay taken during the retry delay after an overload of new work
	// credits has the time at which each credit expires, in ascending order. The elements before firstCredit no longer
	// count.
	credits     []Time
	firstCredit int

	// started has the queued calls that continue or end earlier work, and fresh the others. Both are oldest first.
	started, fresh list.List
	// patience is how long a caller has waited in fresh before it gave up. It applies until patienceEnd.
	patience    time.Duration
	patienceEnd Time

	latestOverload *lockv1.Failure
}

// hasRoom reports whether there is a slot for started or for new work. Started work is not shed, so it ignores the
// resting slots.
func (w *window) hasRoom(now Time, started bool) bool {
	for w.firstCredit < len(w.credits) && w.credits[w.firstCredit] <= now {
		w.firstCredit++
	}
	if started {
		return w.inUse-w.resting < w.slots()
	}
	return w.inUse < w.slots()
}

func (w *window) slots() int { return w.base + len(w.credits) - w.firstCredit }

func (w *window) addCredit(now Time) {
	if w.firstCredit > len(w.credits)/2 {
		w.credits, w.firstCredit = slices.Delete(w.credits, 0, w.firstCredit), 0
	}
	w.credits = append(w.credits, now+creditTime)
	if w.slots() > maxSlots {
		w.firstCredit++
	}
}

// overload returns the rejection that keeps new work waiting, or nil.
func (w *window) overload() *lockv1.Failure {
	if w.resting == 0 {
		return nil
	}
	return w.latestOverload
}

func (w *window) queued() int { return w.started.Len() + w.fresh.Len() }

func (w *window) idle() bool { return w.inUse+w.queued() == 0 }

// next returns the queued call that gets the next slot. Started work goes first, and normally the oldest call. But
// while callers are giving up in the queue of new work, the oldest caller is about to give up too, so the newest call
// gets the slot. The exception is an oldest call that has waited twice as long as the caller that gave up, because the
// oldest call evidently has a longer timeout.
func (w *window) next(now Time) *call {
	if first := w.started.Front(); first != nil {
		return first.Value.(*call)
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
