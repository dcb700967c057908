package core

import (
	"cmp"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// cancelBatch is the most paced cancels that a session keeps in flight.
const cancelBatch = 16

// cancelWindow returns the current limit of paced cancels in flight. It is 1 in three cases:
//   - Renewals are slow or unanswered. A batch from every session would delay them further, and be repeated after each
//     reconnect.
//   - A large backlog is draining. The batches would delay the expiries that make those cancels unnecessary.
//   - A large backlog remains, and the service is rejecting acquires. Cancels go ahead of acquires, so the batches
//     would starve those until every backlog is empty.
func (s *Session) cancelWindow(now Time) int {
	if s.renewalsSlow(now) || s.cancels.draining(s, now) || s.cancels.large() && now < s.retries.overloadedUntil {
		return 1
	}
	return cancelBatch
}

// renewalsSlow reports whether the last renewal ack indicated queueing, or none has arrived for most of a TTL.
func (s *Session) renewalsSlow(now Time) bool {
	return now < s.conn.congestedUntil || s.renewals.acked && now-s.renewals.ackedAt > s.cfg.TTL*3/4
}

// pausedPollInterval is how often the retry queue checks whether acquires are still paused; see
// acquiresPaused.
const pausedPollInterval = 250 * time.Millisecond

// cancelQueue paces the cancels of holds whose deadline passed, and the cancels resent after a reconnect. All
// holds of all clients may be lost at once, and unpaced cancels would keep the cluster overloaded.
type cancelQueue struct {
	queue  []*acquire          // in phaseLost or phaseCancelling, unless they have ended since
	byName map[string]*acquire // the queued cancels that are still unsent; at most one per lock name
	batch  []*acquire          // in flight
	// timeout is the time at which the next batch is sent even if this one is incomplete, so that an
	// unavailable shard cannot block the queue.
	timeout Time
	// firstDone and lastDone are the times of the first and the latest cancel completion since the queue
	// became non-empty. Both are 0 until a cancel completes.
	firstDone, lastDone Time
	// sawOutage is set if the stream was unreachable since the queue became non-empty. recoveredAt is the time at which
	// the first such outage ended, or 0.
	sawOutage   bool
	recoveredAt Time
}

// push queues the cancel of an acquire, which reports no further Results. An earlier queued cancel of the
// same lock is sent immediately.
func (q *cancelQueue) push(s *Session, a *acquire, out *Output) {
	q.expedite(s, a.req.Name, out)
	if s.disown(a); a.phase != phaseCancelling {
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
	if len(q.batch) >= s.cancelWindow(now) {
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

// advance sends queued cancels to fill the cancelWindow. After the timeout, it stops waiting for
// the outstanding ones and sends a new batch.
func (q *cancelQueue) advance(s *Session, now Time, out *Output) {
	// Drop completed cancels even if the queue is empty. Otherwise they would later count as progress of an
	// unrelated backlog.
	sent := len(q.batch)
	q.batch = slices.DeleteFunc(q.batch, func(a *acquire) bool { return s.bySeq[a.seq] != a })
	if len(q.queue) == 0 {
		return
	}
	if len(q.batch) < sent {
		q.firstDone, q.lastDone = earlier(q.firstDone, now), now
	}
	if s.conn.unreachable(now) {
		q.sawOutage = true
	} else if q.sawOutage && q.recoveredAt == 0 {
		q.recoveredAt = now
	}
	window := s.cancelWindow(now)
	if now >= q.timeout && s.conn.ready() {
		// If renewals are acknowledged but no cancel is, the batch waits for an unavailable shard. One cancel per
		// timeout would then keep those of other shards waiting for too long.
		if len(q.batch) > 0 && now-s.renewals.ackedAt < s.cfg.TTL/2 {
			window = cancelBatch
		}
		if q.timeout = now + s.cfg.baseInterval(); !s.conn.unreachable(now) {
			q.batch = nil
		}
	}
	for len(q.queue) > 0 && len(q.batch) < window {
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

func (q *cancelQueue) large() bool { return len(q.queue) > 4*cancelBatch }

// draining reports whether many cancels are queued and are expected to complete: some have done so recently, or
// renewals are still slow after an outage. So that a backlog cannot pause acquires indefinitely, it turns false two
// TTLs after the first completion or, without one, after the outage.
func (q *cancelQueue) draining(s *Session, now Time) bool {
	return q.large() && now < cmp.Or(q.firstDone, q.recoveredAt)+2*s.cfg.TTL &&
		(q.lastDone != 0 && now < q.lastDone+s.cfg.baseInterval() || q.recoveredAt != 0 && s.renewalsSlow(now))
}

// acquiresPaused reports whether blocking acquires must wait in the retry queue instead of being sent. There
// are two cases:
//   - The stream is unresponsive. Acquires would pile up on it, each followed by its cancel.
//   - Many lost holds are being cancelled. New acquires would keep the registrations of those holds alive,
//     whereas an expiry frees all holds of a registration in one log entry.
func (s *Session) acquiresPaused(now Time) bool {
	return s.conn.unreachable(now) || s.cancels.draining(s, now)
}

// leasesAtRisk reports whether renewals are slow, or a lease depends on an inventory. A migrating hold needs up to
// three round trips within the time that other holds have for one, and only the client sees their end-to-end latency.
func (s *Session) leasesAtRisk(now Time) bool {
	if now < s.conn.congestedUntil || s.pruneDetached() {
		return true
	}
	return slices.ContainsFunc(s.shardOrder, func(id uint32) bool {
		acks := s.shards[id].deferredAcks
		return len(acks) > 0 && now < acks[len(acks)-1].sent+s.cfg.TTL
	})
}

func (q *cancelQueue) wake() Time {
	if len(q.queue) == 0 {
		return 0
	}
	return q.timeout
}

// retryQueue holds the blocking acquires that were rejected because of overload, or deferred by holdBack. An
// eighth of them is retried per backoff interval, and two more for each retry that is admitted, as in TCP
// slow start, so the retry rate follows the service's capacity. While the session's leases are at risk, it drops to one
// retry per renewal interval.
type retryQueue struct {
	queue           []*acquire // in phaseBackoff, unless they have been cancelled since
	next            Time
	backoff         time.Duration
	sentAt          Time            // of the last retry
	rejection       *lockv1.Failure // the most recent overload rejection
	overloadedUntil Time            // until then, that rejection counts as current
	failures        int             // rejections since the last admitted acquire
	rounds          int             // backoff intervals that have elapsed since then
}

// push queues a rejected acquire. The server's retry delay doubles with each round of retries of which none was
// admitted, up to a renewal interval, because rejections also cost the servers CPU time.
func (q *retryQueue) push(s *Session, a *acquire, f *lockv1.Failure, delay time.Duration, now Time) {
	limit := s.cfg.baseInterval()
	backoff := max(delay, min(delay<<min(q.rounds, 8), limit-s.cfg.jitter(limit/4)))
	if len(q.queue) == 0 {
		q.next = now + backoff
	}
	a.throttled = true
	q.queue, q.backoff, q.rejection = append(q.queue, a), backoff, f
	q.failures++
	q.overloadedUntil = now + 3*limit
}

// holdBack puts a new blocking acquire in the retry queue instead of sending it, and reports whether it did.
// It does so while acquires are paused, and after repeated overload rejections, since a rejection costs the
// server almost as much as a grant.
func (q *retryQueue) holdBack(s *Session, a *acquire, now Time, out *Output) bool {
	switch {
	case a.req.Wait == 0:
		return false
	case len(q.queue) > 0 && (q.failures >= 2 || q.yields(s, now)):
		out.Results = append(out.Results,
			Result{ID: a.id, Owner: a.req.Owner, Kind: ResultRetrying, Failure: q.rejection})
	case !s.acquiresPaused(now):
		return false
	case len(q.queue) == 0:
		*q = retryQueue{backoff: pausedPollInterval, next: now + pausedPollInterval} // forget any earlier overload
	}
	a.phase, a.throttled = phaseBackoff, true
	q.queue = append(q.queue, a)
	return true
}

// yields reports whether the retries of an overloaded service must make way for the session's leases.
func (q *retryQueue) yields(s *Session, now Time) bool {
	return now < q.overloadedUntil && s.leasesAtRisk(now)
}

// admitted records that the server has granted or queued an acquire. If that acquire came from the retry
// queue, two more are sent.
func (q *retryQueue) admitted(s *Session, a *acquire, now Time, out *Output) {
	if q.failures, q.rounds = 0, 0; a.throttled {
		a.throttled = false
		q.retry(s, 2, now, out)
	}
}

// tick retries an eighth of the queue when the backoff has elapsed.
func (q *retryQueue) tick(s *Session, now Time, out *Output) {
	if len(q.queue) == 0 || now < q.next {
		return
	}
	if s.acquiresPaused(now) || q.yields(s, now) {
		// The queue is not advancing, so remove cancelled acquires to bound its size.
		q.queue = slices.DeleteFunc(q.queue, func(a *acquire) bool { return s.bySeq[a.seq] != a })
	}
	if q.failures > 0 {
		q.rounds++
	}
	q.retry(s, 1+len(q.queue)/8, now, out)
}

// retry sends up to n queued acquires, unless acquires are paused, and restarts the backoff timer.
func (q *retryQueue) retry(s *Session, n int, now Time, out *Output) {
	if len(q.queue) > 0 && q.yields(s, now) {
		if n = 1; now < q.sentAt+s.cfg.baseInterval() {
			n = 0
		}
	}
	for ; n > 0 && len(q.queue) > 0; q.queue = q.queue[1:] {
		if a := q.queue[0]; s.bySeq[a.seq] == a && !s.closing {
			if s.acquiresPaused(now) {
				break
			}
			a.phase, q.sentAt = phaseUnsent, now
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
