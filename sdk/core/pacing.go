package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// cancelBatch is the number of lost holds that a session cancels at a time.
const cancelBatch = 32

// cancelQueue paces the cancels of holds whose deadline passed. All holds of all
// clients may be lost at once, and unpaced cancels would keep the cluster overloaded.
type cancelQueue struct {
	queue  []*acquire          // in phaseLingering, unless they have ended since
	byName map[string]*acquire // the same acquires
	batch  []*acquire          // in flight
	// timeout keeps an unavailable shard from blocking the queue.
	timeout Time
}

func (q *cancelQueue) push(s *Session, a *acquire, out *Output) {
	q.expedite(s, a.req.Name, out)
	delete(s.byID, a.id)
	a.id, a.phase = 0, phaseLingering
	s.due.set(a, 0)
	if q.byName == nil {
		q.byName = map[string]*acquire{}
	}
	q.queue, q.byName[a.req.Name] = append(q.queue, a), a
}

// expedite sends a name's queued cancel now, so that a new acquire of the name follows it.
func (q *cancelQueue) expedite(s *Session, name string, out *Output) {
	if a := q.byName[name]; a != nil {
		delete(q.byName, name)
		if s.bySeq[a.seq] == a {
			s.abandon(a, out)
		}
	}
}

// advance replaces the cancels that have completed, or all of them after the timeout.
func (q *cancelQueue) advance(s *Session, now Time, out *Output) {
	if len(q.queue) == 0 {
		return
	}
	q.batch = slices.DeleteFunc(q.batch, func(a *acquire) bool { return s.bySeq[a.seq] != a })
	if now >= q.timeout && s.ready() {
		q.batch = nil
	}
	for len(q.queue) > 0 && len(q.batch) < cancelBatch {
		a := q.queue[0]
		if q.queue = q.queue[1:]; s.bySeq[a.seq] == a && q.byName[a.req.Name] == a {
			q.expedite(s, a.req.Name, out)
			q.batch, q.timeout = append(q.batch, a), now+s.interval()
		}
	}
	if len(q.queue) == 0 {
		q.queue, q.byName = nil, nil
	}
}

func (q *cancelQueue) wake() Time {
	if len(q.queue) == 0 {
		return 0
	}
	return q.timeout
}

// retryQueue holds the blocking acquires that were rejected because of overload.
// An eighth of them is retried per backoff interval, and two more for each retry that
// is admitted, as in TCP slow start, so the retry rate follows the service's capacity.
type retryQueue struct {
	queue     []*acquire // in phasePaused, unless they have been cancelled since
	next      Time
	backoff   time.Duration
	rejection *lockv1.Failure // the last one
	failures  int             // rejections since the last admitted acquire
}

func (q *retryQueue) push(a *acquire, f *lockv1.Failure, backoff time.Duration, now Time) {
	if len(q.queue) == 0 {
		q.next = now + backoff
	}
	a.shed = true
	q.queue, q.backoff, q.rejection = append(q.queue, a), backoff, f
	q.failures++
}

// holdBack queues a new blocking acquire without sending it while the service rejects
// all of the session's acquires, since a rejection costs almost as much as a grant.
func (q *retryQueue) holdBack(a *acquire, out *Output) bool {
	if len(q.queue) == 0 || q.failures < 2 || a.req.Wait == 0 {
		return false
	}
	a.phase, a.shed = phasePaused, true
	q.queue = append(q.queue, a)
	out.Results = append(out.Results, Result{ID: a.id, Kind: ResultRetrying, Failure: q.rejection})
	return true
}

// admitted records that the service has accepted an acquire.
func (q *retryQueue) admitted(s *Session, a *acquire, now Time, out *Output) {
	if q.failures = 0; a.shed {
		a.shed = false
		q.retry(s, 2, now, out)
	}
}

func (q *retryQueue) retry(s *Session, n int, now Time, out *Output) {
	for ; n > 0 && len(q.queue) > 0; q.queue = q.queue[1:] {
		if a := q.queue[0]; s.bySeq[a.seq] == a && !s.closing {
			a.phase = phaseQueued
			s.ask(a, now, out)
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
