package core

import (
	"container/list"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// maxInFlight is the limit of a window. It bounds the time for which a renewal queues behind calls on its stream.
	maxInFlight = 1024
	// maxCleanups is the limit for the releases of lost holds and the repeats of cancels. An outage leaves any number
	// of both at all clients, and sending them at full speed would keep the cluster overloaded.
	maxCleanups = 16
	// maxCancels bounds the cancels that are repeated (H9). Every acquire that is abandoned in an outage adds one.
	maxCancels = 1024
)

// callTable has what the session's calls share.
type callTable struct {
	s *Session
	// blocking is for the acquires whose callers wait, and is the only window that adapts to overload. prompt is for
	// the other calls that have a caller, and repeats for the later attempts of both. cleanup is for the rest.
	blocking, prompt, repeats, cleanup window
	// extends is for the renewals of fast locks, which must not wait for other calls (K7).
	extends window
	// fastFailingSince is the first inconclusive failure of a fast call since one succeeded, or 0.
	fastFailingSince Time
}

// An operation is the purpose of a call.
type operation interface {
	// encode returns the request of the next attempt.
	encode(*call) *lockv1.Call
	// onResult receives a successful reply of any attempt. It finishes or continues the call.
	onResult(*call, *attempt, *lockv1.Reply)
	// onFailure reports whether the call continues. Otherwise the call finishes.
	onFailure(*call, failure) (retry bool)
}

type callState uint8

const (
	callPaused callState = iota // it queues when its timer fires
	callQueued
	callInFlight // it is due when its timer fires
	callFinished
)

// A call repeats a request until it has a definite reply (H11, H12).
type call struct {
	table *callTable
	op    operation
	state callState
	timer timer

	// window is where the call starts, and next is where it queues next. The call that opens the session has none.
	window, next *window
	repeatWindow *window       // where it queues after an attempt that was late or may have taken effect
	element      *list.Element // in next.queue
	slot         *window       // in which it has a slot, or nil

	first attempt // saves an allocation, since most calls need no other
	// home is the latest attempt that was not a hedge. Both may be nil.
	latest, home *attempt
	hedgeAt      Time // the earliest time of a hedge, or 0 before the first attempt
	pushback     bool // its latest failure was one
	failures     int
	// unresolved counts the attempts that were sent and may have taken effect.
	unresolved int
	// renews is the TTL of the fast lock that the call extends, or 0. Such a call is hedged like a renewal.
	renews time.Duration
	// noRepeat ends the call when another attempt is due. Its operation then gets errGaveUp.
	noRepeat bool
}

var errGaveUp = failure{Failure: &lockv1.Failure{Message: "the call was given up"}}

func (t *callTable) init(s *Session) {
	t.s = s
	t.blocking, t.prompt, t.repeats = newWindow(maxInFlight), newWindow(maxInFlight), newWindow(maxInFlight)
	t.cleanup, t.extends = newWindow(maxCleanups), newWindow(maxInFlight)
}

func (t *callTable) newCall(op operation, w *window) *call {
	c := &call{table: t, op: op, window: w, next: w, repeatWindow: w}
	if w == &t.blocking || w == &t.prompt {
		c.repeatWindow = &t.repeats
	}
	c.timer.owner = c
	return c
}

// drain starts the queued calls for which there is room.
func (t *callTable) drain() {
	for _, w := range [...]*window{&t.extends, &t.repeats, &t.prompt, &t.cleanup, &t.blocking} {
		for t.s.isOpen() && w.hasRoom() && w.queue.Len() > 0 {
			c := w.queue.Front().Value.(*call)
			c.dequeue()
			c.attempt()
		}
	}
}

// start queues the call, or makes an attempt if its window has room.
func (c *call) start() {
	c.leaveSlot()
	c.table.s.timers.set(&c.timer, 0)
	if c.giveUp() {
		return
	}
	if w := c.next; w != nil && (!c.table.s.isOpen() || !w.hasRoom() || w.queue.Len() > 0) {
		c.state, c.element = callQueued, w.queue.PushBack(c)
		return
	}
	c.attempt()
}

// startAfter is like start after a delay.
func (c *call) startAfter(d time.Duration) {
	c.state = callPaused
	c.table.s.timers.set(&c.timer, max(c.table.s.now+d, 1))
}

// restart makes a new first attempt in the given window. Earlier attempts can still give the result.
func (c *call) restart(w *window) {
	c.dequeue()
	c.window, c.next, c.latest, c.home, c.hedgeAt = w, w, nil, nil, 0
	c.start()
}

// hold records that the gateway has accepted an attempt, and keeps it for the given time.
func (c *call) hold(at *attempt, d time.Duration) {
	c.dequeue()
	c.leaveSlot()
	c.state, c.latest, c.home, c.hedgeAt = callInFlight, at, at, at.sentAt+d+hedgeDelay
	c.table.s.timers.set(&c.timer, c.hedgeAt)
}

// finish ends the call. A blocking one keeps its slot while it awaits a reply or waits out a rejection for overload.
// Otherwise callers that give up soon after their turn would start calls and cancels at any rate.
func (c *call) finish() {
	if c.state == callFinished {
		return
	}
	if c.slot != &c.table.blocking {
		c.leaveSlot()
		c.table.s.timers.set(&c.timer, 0)
	}
	c.dequeue()
	c.state = callFinished
}

func (c *call) dequeue() {
	if c.element != nil {
		c.next.queue.Remove(c.element)
		c.element = nil
	}
}

func (c *call) leaveSlot() {
	if c.slot != nil {
		c.slot.inUse--
		c.slot = nil
	}
}

// giveUp ends a call that must not be repeated, and reports whether it did.
func (c *call) giveUp() bool {
	if !c.noRepeat || c.first.sender == nil {
		return false
	}
	c.finish()
	c.op.onFailure(c, errGaveUp)
	return true
}

// delays returns the age at which the call is late, and the time between its attempts from then on.
func (c *call) delays() (lateAfter, interval time.Duration) {
	if c.renews == 0 {
		return hedgeDelay, hedgeDelay
	}
	period := min(c.renews, maxPeriod)
	return period / 3, period / 9
}

func (c *call) attempt() {
	s := c.table.s
	if c.giveUp() {
		return
	}
	lateAfter, interval := c.delays()
	c.state, c.hedgeAt = callInFlight, earlier(c.hedgeAt, s.now+lateAfter)
	g, isHedge := s.failover.route(c)
	// While no call has a gateway, the slot keeps the others in the queue.
	if c.next != nil && (g != nil || s.failover.preferred == nil) {
		c.slot = c.next
		c.slot.inUse++
	}
	if g == nil {
		s.timers.set(&c.timer, s.now+min(recheckDelay, interval))
		return
	}
	s.timers.set(&c.timer, max(c.hedgeAt, s.now+interval))
	c.latest = s.streams.send(g, c)
	c.latest.hedge = isHedge
	if !isHedge {
		c.home = c.latest
	}
}

func (c *call) onTimer() {
	if c.state == callFinished {
		c.leaveSlot()
		return
	}
	if c.state == callInFlight && c.latest != nil {
		c.next = c.repeatWindow
	}
	c.start()
}

func (c *call) newAttempt() *attempt {
	if c.first.sender == nil {
		return &c.first
	}
	return new(attempt)
}

func (c *call) wantsReply() bool { return c.state == callInFlight || c.state == callQueued }

func (c *call) encode() *lockv1.Call {
	if c.state == callFinished {
		return nil
	}
	request := c.op.encode(c)
	c.unresolved++
	return request
}

func (c *call) onReply(at *attempt, r *lockv1.Reply) {
	if at == c.latest {
		c.leaveSlot()
	}
	if c.state == callFinished {
		return
	}
	if at.hedge && !at.held {
		c.table.s.failover.prefer(at.stream.gateway)
	}
	if c.window == &c.table.blocking {
		c.window.grow()
	}
	c.failures, c.pushback = 0, false
	c.op.onResult(c, at, r)
}

func (c *call) onFailure(at *attempt, f failure) {
	if at.sent && !at.held && !f.inconclusive() {
		c.unresolved--
	}
	if c.state == callFinished && c.slot != nil && at == c.latest { // the window still adapts
		c.pause(at, f)
		c.finish()
	}
	// An earlier attempt may have failed only because a later one has superseded it.
	superseded := f.transient() && (c.state != callInFlight || at != c.latest && f.hint() == 0)
	if c.state == callFinished || superseded {
		return
	}
	// An earlier attempt was repeated when it became late. If its timeout caused another repeat, the attempts in flight
	// would multiply for as long as a shard is slow.
	if at == c.latest || f.pushback() {
		c.dequeue()
		c.pause(at, f)
	}
	if !c.op.onFailure(c, f) {
		c.finish()
	}
}

// pause prepares the attempt that follows a failure.
func (c *call) pause(at *attempt, f failure) {
	s := c.table.s
	delay, hint := s.cfg.backoff(c.failures), f.hint()
	c.failures++
	lateAfter, interval := c.delays()
	c.pushback, c.hedgeAt = f.pushback(), earlier(c.hedgeAt, s.now+lateAfter)
	if c.renews != 0 {
		delay = min(delay, interval)
	}
	if f.broken && s.isOpen() {
		hint = 0 // it applies to that gateway only
	}
	if w := c.window; f.congested() && w == &c.table.blocking {
		// The call keeps its slot meanwhile. Rejections also cost the servers time, so their delays grow.
		w.shrink(f, at.sentAt, s.now)
		hint = max(hint, doubled(hint, w.setbacks-1, s.cfg.renewInterval()))
	} else {
		c.leaveSlot()
	}
	if f.inconclusive() && !f.congested() {
		c.next = c.repeatWindow
	} else { // another gateway would reject it too
		c.next, c.latest, c.home = c.window, nil, nil
	}
	c.startAfter(max(delay, hint+s.cfg.jitter(hint/2)))
}
