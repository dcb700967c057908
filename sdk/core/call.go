package core

import (
	"container/list"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// callTable has the state that all calls of a session share, mainly their windows.
type callTable struct {
	s *Session
	// Each tier has a window, because the fast tier is shed first and can have a backend of its own.
	strict, fast window
	// extends is the window of the renewals of fast locks, and has a fixed size. It keeps the renewals of many fast
	// locks from delaying the session's own renewals.
	extends window
	// listings is for List, which waits for every stalled shard.
	listings window
	// lost is for the releases of lost holds. An outage causes many such releases, and new work must not wait for them.
	lost window
	// stalled has the windows of stalled shards, for as long as they are in use.
	stalled []*window
	// fastFailingSince is when fast calls began to fail inconclusively, or 0. A successful fast call resets it.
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
	callPaused callState = iota // its latest attempt has failed, or it has had none
	callQueued
	callInFlight
	callFinished
)

// A call repeats a request until it has a definite reply (H11, H12).
type call struct {
	table *callTable
	op    operation
	timer timer // fires at the earlier of dueAt and slotEnd
	dueAt Time  // 0 if it is queued or finished

	tier *window // nil if the call needs no slots

	queue    *list.List // nil unless it is queued
	element  *list.Element
	queuedAt Time
	slot     *window // the window in which the call has a slot until slotEnd, or nil
	slotEnd  Time

	first attempt // saves an allocation, since most calls need only one attempt
	// latest is the latest attempt, and home is the latest attempt that was not a hedge. Both may be nil.
	latest, home *attempt
	hedgeAt      Time // the earliest time of a hedge, or 0 before the first attempt
	failures     int32
	// unresolved counts the attempts that were sent and may have taken effect.
	unresolved int32
	// renews is the TTL of the fast lock that the call extends, or 0. Such a call is hedged like a renewal.
	renews time.Duration
	// inFlight has the attempts that may be in flight. To save an allocation, it omits the first attempt unless the
	// call extends a fast lock.
	inFlight attempts
	// abandoned is the acquire that waits for an attempt of this call although the call has finished, or nil.
	abandoned *Acquire

	// The small fields are adjacent to avoid padding, because each acquire and release allocates a call.
	stalledShard uint32 // if not 0, the call uses this shard's window instead of tier
	state        callState
	ends         bool // it is a release, a cancel or a SetMinHold
	resting      bool // see window.resting
	pushback     bool // its latest failure was a pushback
	// noRepeat ends the call when another attempt is due. Its operation then gets errGaveUp.
	noRepeat bool
}

var errGaveUp = failure{Failure: &lockv1.Failure{Message: "the call was given up"}}

func (t *callTable) init(s *Session) {
	t.s, t.extends.base = s, maxSlots
	t.strict.base, t.fast.base, t.listings.base, t.lost.base = baseSlots, baseSlots, baseSlots, baseSlots
}

func (t *callTable) newCall(op operation, tier *window) *call {
	c := &call{table: t, op: op, tier: tier}
	c.timer.owner = c
	return c
}

// drain starts the queued calls for which there is room.
func (t *callTable) drain() {
	if !t.s.isOpen() {
		return
	}
	t.drainWindow(&t.extends)
	t.drainWindow(&t.strict)
	t.drainWindow(&t.fast)
	t.drainWindow(&t.listings)
	t.drainWindow(&t.lost)
	for _, w := range t.stalled {
		t.drainWindow(w)
	}
	t.stalled = slices.DeleteFunc(t.stalled, (*window).idle)
}

func (t *callTable) drainWindow(w *window) {
	for w.queued() > 0 && w.hasRoom(t.s.now, w.started.Len() > 0) {
		c := w.next(t.s.now)
		c.dequeue()
		c.attempt(w)
	}
}

// window returns the window in which the call gets its slots, or nil.
func (c *call) window() *window {
	if c.stalledShard == 0 {
		return c.tier
	}
	t := c.table
	if i := slices.IndexFunc(t.stalled, func(w *window) bool { return w.shard == c.stalledShard }); i >= 0 {
		return t.stalled[i]
	}
	w := &window{shard: c.stalledShard, base: stalledSlots}
	t.stalled = append(t.stalled, w)
	return w
}

// isStarted reports whether the call continues or ends earlier work.
func (c *call) isStarted() bool { return c.ends || c.renews != 0 || c.unresolved > 0 }

// start handles a call that is due. It makes an attempt, or queues the call for a slot.
func (c *call) start() {
	s := c.table.s
	c.dueAt = 0
	c.leaveSlot()
	if c.giveUp() || c.submitToBackend() {
		return
	}
	switch w := c.window(); {
	case w == nil || c.home.inFlightAt(s.failover.preferred):
		c.attempt(nil)
	case w.queued() == 0 && s.isOpen() && w.hasRoom(s.now, c.isStarted()):
		c.attempt(w)
	case c.isStarted():
		c.enqueue(&w.started)
	default:
		c.enqueue(&w.fresh)
	}
}

// startAfter is like start after a delay.
func (c *call) startAfter(d time.Duration) {
	c.state = callPaused
	c.setDue(max(c.table.s.now+d, 1))
}

// reset lets the next attempt count as the first. Earlier attempts can still give the result.
func (c *call) reset() {
	c.dequeue()
	c.leaveSlot()
	c.stalledShard, c.latest, c.home, c.hedgeAt = 0, nil, nil, 0
}

// hold records that the gateway has accepted an attempt, and may take up to d to send the final reply.
func (c *call) hold(at *attempt, d time.Duration) {
	c.reset()
	c.state, c.latest, c.home, c.hedgeAt = callInFlight, at, at, at.sentAt+d+hedgeDelay
	c.setDue(c.hedgeAt)
}

// finish ends the call, but does not free the call's slot. Otherwise, callers that give up soon after getting a slot
// could start calls and cancels at an unlimited rate.
func (c *call) finish() {
	if w, now := c.window(), c.table.s.now; w != nil && c.queue == &w.fresh {
		w.onAbandoned(now-c.queuedAt, now)
	}
	c.dequeue()
	c.state = callFinished
	c.setDue(0)
}

func (c *call) enqueue(queue *list.List) {
	c.state, c.queue, c.element, c.queuedAt = callQueued, queue, queue.PushBack(c), c.table.s.now
}

func (c *call) dequeue() {
	if c.queue != nil {
		c.queue.Remove(c.element)
		c.queue, c.element = nil, nil
	}
}

func (c *call) setDue(at Time) {
	c.dueAt = at
	c.table.s.timers.set(&c.timer, earlier(c.dueAt, c.slotEnd))
}

func (c *call) leaveSlot() {
	if c.resting {
		c.slot.resting--
		c.resting = false
	}
	if c.slot != nil {
		c.slot.inUse--
		c.slot, c.slotEnd = nil, 0
	}
	c.setDue(c.dueAt)
}

func (c *call) onTimer() {
	if c.dueAt != 0 && c.dueAt <= c.table.s.now {
		c.start()
	} else {
		c.leaveSlot()
	}
}

// soleUnanswered returns an attempt if no other attempt may take effect, and the attempt is in flight and has had no
// reply. Otherwise it returns nil.
func (c *call) soleUnanswered() *attempt {
	if c.unresolved != 1 {
		return nil
	}
	if c.first.unanswered() {
		return &c.first
	}
	if i := slices.IndexFunc(c.inFlight, (*attempt).unanswered); i >= 0 {
		return c.inFlight[i]
	}
	return nil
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

// attempt takes a slot of w, unless w is nil, and sends the call if a gateway is available for it.
func (c *call) attempt(w *window) {
	s := c.table.s
	if c.giveUp() {
		return
	}
	if w != nil {
		w.inUse++
		c.slot, c.slotEnd = w, s.now+slotTime
	}
	lateAfter, interval := c.delays()
	if c.first.sender == nil {
		lateAfter += c.first.wait
	}
	c.state, c.hedgeAt = callInFlight, earlier(c.hedgeAt, s.now+lateAfter)
	g, isHedge := s.failover.route(c)
	if g == nil {
		c.setDue(s.now + min(recheckDelay, interval))
		return
	}
	c.setDue(max(c.hedgeAt, s.now+interval))
	at := &c.first
	if at.sender != nil {
		at = new(attempt)
	}
	at.sender, at.hedge = c, isHedge
	at.earnsCredit = w != nil || isHedge && c.tier != nil
	at.failFast = c.renews == 0 && w != nil && w == c.tier && !isHedge
	c.latest = at
	if !isHedge {
		c.home = at
	}
	s.streams.send(g, at)
	if c.renews != 0 || at != &c.first {
		c.inFlight.add(at)
	}
}

func (c *call) wantsReply() bool { return c.state == callInFlight || c.state == callQueued }

func (c *call) encode() *lockv1.Call {
	if c.state == callFinished {
		c.leaveSlot()
		return nil
	}
	request := c.op.encode(c)
	c.unresolved++
	return request
}

// credit lets the window grow after a response, unless the response was slow.
func (c *call) credit(at *attempt) {
	if now := c.table.s.now; at.earnsCredit && !at.held && now-at.sentAt < slotTime {
		c.window().addCredit(now)
	}
}

func (c *call) onReply(at *attempt, r *lockv1.Reply) {
	c.credit(at)
	if at == c.latest && c.slot != nil {
		c.leaveSlot()
	}
	if c.abandoned != nil {
		c.abandoned.onAbandonedAttempt(false)
	}
	if c.state == callFinished {
		return
	}
	if at.hedge && !at.held {
		c.table.s.failover.prefer(at.stream.gateway)
	}
	c.failures, c.pushback = 0, false
	c.op.onResult(c, at, r)
}

func (c *call) onFailure(at *attempt, f failure) {
	if _, isFast := c.op.(fastOp); isFast && f.reason() == reason.TokenNotCurrent {
		c.onReply(at, nil) // in the fast tier, TOKEN_NOT_CURRENT is a result
		return
	}
	if at.sent && !at.held && !f.inconclusive() {
		c.unresolved--
	}
	delay := c.retryDelay(f)
	c.settleSlot(at, f, delay)
	if c.abandoned != nil && at.sent {
		c.abandoned.onAbandonedAttempt(c.unresolved == 0 && (f.pushback() || f.stalled()))
	}
	// An earlier attempt may have failed only because a later attempt has superseded it.
	superseded := f.transient() && (c.state != callInFlight || at != c.latest && f.hint() == 0)
	if c.state == callFinished || superseded {
		return
	}
	// An earlier attempt was repeated when it became late. If its timeout caused another repeat, the attempts in flight
	// would multiply for as long as a shard is slow.
	if at == c.latest || f.pushback() {
		c.pause(f, delay)
	}
	if !c.op.onFailure(c, f) {
		c.finish()
	}
}

// settleSlot applies a failure to the window. If any other call would fail in the same way, the call keeps its slot
// during the retry delay, so that the rate of such failures does not grow with the number of callers.
func (c *call) settleSlot(at *attempt, f failure, delay time.Duration) {
	concernsAll := f.broken || f.congested()
	if !concernsAll {
		c.credit(at)
	}
	// If an overload arrives after the call's slot has ended, the call takes a new slot. Otherwise, late rejections
	// would never slow the client down. A queued call is exempt, because it is already waiting for a slot.
	if at == c.latest && c.slot == nil && at.earnsCredit && !at.held && f.congested() && c.state != callQueued {
		c.slot = c.window()
		c.slot.inUse++
	}
	if at != c.latest || c.slot == nil {
		return
	}
	if f.congested() && !c.isStarted() {
		c.resting, c.slot.latestOverload = true, f.Failure
		c.slot.resting++
	}
	if concernsAll {
		c.slotEnd = c.table.s.now + delay
		c.setDue(c.dueAt)
	} else {
		c.leaveSlot()
	}
}

// retryDelay returns the time from a failure until the call is due.
func (c *call) retryDelay(f failure) time.Duration {
	if f.stalled() {
		return 0
	}
	s := c.table.s
	delay, hint := s.cfg.backoff(int(c.failures)), f.hint()
	if _, interval := c.delays(); c.renews != 0 {
		delay = min(delay, interval)
	}
	if f.broken && s.isOpen() {
		hint = 0 // it applies to that gateway only
	}
	return max(delay, hint+s.cfg.jitter(hint/2))
}

// pause prepares the attempt that follows a failure.
func (c *call) pause(f failure, delay time.Duration) {
	c.dequeue()
	c.pushback = f.pushback()
	if shard := f.unavailableShard(); shard != 0 && c.tier != nil && c.renews == 0 {
		c.stalledShard = shard
	}
	if !f.stalled() {
		c.failures++
	}
	lateAfter, _ := c.delays()
	c.hedgeAt = earlier(c.hedgeAt, c.table.s.now+lateAfter)
	if c.pushback { // another gateway would reject it too
		c.latest, c.home = nil, nil
	}
	c.startAfter(delay)
}
