package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// cancelBatch is the number of paced cancels that a session keeps in flight.
const cancelBatch = 16

// pausedPollInterval is how often paused acquires check whether they can be sent.
const pausedPollInterval = 250 * time.Millisecond

// cancelQueue paces the cancels of holds whose deadline passed, and the cancels resent after a reconnect. All
// holds of all clients may be lost at once, and unpaced cancels would keep the cluster overloaded.
type cancelQueue struct {
	queue  []*acquire          // in phaseLost or phaseCancelling, unless they have ended since
	byName map[string]*acquire // the unsent entries of queue; at most one per lock name
	batch  []*acquire          // in flight
	// timeout keeps an unavailable shard from blocking the queue.
	timeout Time
	// firstDone and lastDone are when cancels of the current backlog first and last completed; 0 if none has.
	firstDone, lastDone Time
}

// push unlinks a from its caller and queues its cancel. An earlier queued cancel of the same lock is sent
// immediately.
func (q *cancelQueue) push(s *Session, a *acquire, out *Output) {
	q.expedite(s, a.req.Name, out)
	delete(s.byID, a.id)
	if a.id = 0; a.phase != phaseCancelling {
		a.phase = phaseLost
	}
	s.timers.set(a, 0)
	if q.byName == nil {
		q.byName = map[string]*acquire{}
	}
	q.queue, q.byName[a.req.Name] = append(q.queue, a), a
}

// resend repeats a cancel on a new stream. Only one batch is sent at once: otherwise each reconnect during an outage
// would repeat the cancels of all acquires that have timed out so far.
func (q *cancelQueue) resend(s *Session, a *acquire, now Time, out *Output) {
	if q.byName[a.req.Name] == a {
		return
	}
	if len(q.batch) >= cancelBatch {
		q.push(s, a, out)
		return
	}
	s.timers.set(a, 0)
	s.sendCancel(a, out)
	q.batch = append(q.batch, a)
	if len(q.queue) == 0 { // otherwise frequent reconnects would postpone the timeout forever
		q.timeout = now + s.cfg.baseInterval()
	}
}

// expedite sends a name's queued cancel now, so that a new acquire of the name follows it.
func (q *cancelQueue) expedite(s *Session, name string, out *Output) {
	if a := q.byName[name]; a != nil {
		delete(q.byName, name)
		if s.bySeq[a.seq] == a {
			a.phase = phaseCancelling
			s.sendCancel(a, out)
		}
	}
}

// advance replaces the cancels that have completed, or all of them after the timeout.
func (q *cancelQueue) advance(s *Session, now Time, out *Output) {
	// Prune even without a backlog, or these completions would count as progress of the next one.
	sent := len(q.batch)
	q.batch = slices.DeleteFunc(q.batch, func(a *acquire) bool { return s.bySeq[a.seq] != a })
	if len(q.queue) == 0 {
		return
	}
	if len(q.batch) < sent {
		q.firstDone, q.lastDone = earlier(q.firstDone, now), now
	}
	if now >= q.timeout && s.conn.ready() {
		if q.timeout = now + s.cfg.baseInterval(); !s.conn.unreachable(now) {
			q.batch = nil
		}
	}
	for len(q.queue) > 0 && len(q.batch) < cancelBatch {
		a := q.queue[0]
		if q.queue = q.queue[1:]; s.bySeq[a.seq] == a && q.byName[a.req.Name] == a {
			q.expedite(s, a.req.Name, out)
			q.batch, q.timeout = append(q.batch, a), now+s.cfg.baseInterval()
		}
	}
	if len(q.queue) == 0 {
		*q = cancelQueue{batch: q.batch, timeout: q.timeout}
	}
}

// draining reports whether a large backlog is making progress, for at most two TTLs.
func (q *cancelQueue) draining(s *Session, now Time) bool {
	return len(q.queue) > 4*cancelBatch && q.lastDone != 0 &&
		now < min(q.lastDone+s.cfg.baseInterval(), q.firstDone+2*s.cfg.TTL)
}

// acquiresPaused reports whether blocking acquires wait in the retry queue. On an unresponsive stream they would pile
// up, each followed by its cancel. After a mass loss they would renew registrations that otherwise expire in one log
// entry, with all their lost holds.
func (s *Session) acquiresPaused(now Time) bool {
	return s.conn.unreachable(now) || s.cancels.draining(s, now)
}

func (q *cancelQueue) wake() Time {
	if len(q.queue) == 0 {
		return 0
	}
	return q.timeout
}

// retryQueue holds the blocking acquires that were rejected because of overload, or deferred by holdBack. An
// eighth of them is retried per backoff interval, and two more for each retry that is admitted, as in TCP
// slow start, so the retry rate follows the service's capacity.
type retryQueue struct {
	queue     []*acquire // in phaseBackoff, unless they have been cancelled since
	next      Time
	backoff   time.Duration
	rejection *lockv1.Failure // the most recent overload rejection
	failures  int             // rejections since the last admitted acquire
}

func (q *retryQueue) push(a *acquire, f *lockv1.Failure, backoff time.Duration, now Time) {
	if len(q.queue) == 0 {
		q.next = now + backoff
	}
	a.throttled = true
	q.queue, q.backoff, q.rejection = append(q.queue, a), backoff, f
	q.failures++
}

// holdBack queues a new blocking acquire without sending it while acquires are paused, or while the service rejects
// all of the session's acquires, since a rejection costs almost as much as a grant.
func (q *retryQueue) holdBack(s *Session, a *acquire, now Time, out *Output) bool {
	switch {
	case a.req.Wait == 0:
		return false
	case len(q.queue) > 0 && q.failures >= 2:
		out.Results = append(out.Results, Result{ID: a.id, Kind: ResultRetrying, Failure: q.rejection})
	case !s.acquiresPaused(now):
		return false
	case len(q.queue) == 0:
		*q = retryQueue{backoff: pausedPollInterval, next: now + pausedPollInterval} // forget any earlier overload
	}
	a.phase, a.throttled = phaseBackoff, true
	q.queue = append(q.queue, a)
	return true
}

// admitted records that the service has accepted an acquire.
func (q *retryQueue) admitted(s *Session, a *acquire, now Time, out *Output) {
	if q.failures = 0; a.throttled {
		a.throttled = false
		q.retry(s, 2, now, out)
	}
}

// tick retries an eighth of the queue when the backoff has elapsed.
func (q *retryQueue) tick(s *Session, now Time, out *Output) {
	if len(q.queue) == 0 || now < q.next {
		return
	}
	if s.acquiresPaused(now) { // cancelled acquires would accumulate behind a blocked head
		q.queue = slices.DeleteFunc(q.queue, func(a *acquire) bool { return s.bySeq[a.seq] != a })
	}
	q.retry(s, 1+len(q.queue)/8, now, out)
}

// retry sends up to n queued acquires, unless acquires are paused, and restarts the backoff timer.
func (q *retryQueue) retry(s *Session, n int, now Time, out *Output) {
	for ; n > 0 && len(q.queue) > 0; q.queue = q.queue[1:] {
		if a := q.queue[0]; s.bySeq[a.seq] == a && !s.closing {
			if s.acquiresPaused(now) {
				break
			}
			a.phase = phaseUnsent
			s.sendAcquire(a, now, out)
			n--
		}
		q.queue[0] = nil
	}
	q.next = now + q.backoff
}

func (q *retryQueue) wake() Time {
	if len(q.queue) == 0 {
		return 0
	}
	return q.next
}
