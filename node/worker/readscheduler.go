package worker

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
)

const (
	// bytesPerRecord is the size of a response that counts as much work as visiting one record.
	bytesPerRecord = 64
	// Descriptions from largeDescription records (64 KiB) on are paced to one record per describePace, or 64 MB/s, for
	// each account. Building one takes far less time than sending it, so they would accumulate in the gateway.
	largeDescription = 1024
	describePace     = time.Microsecond
	// maxReadDelay is how long a Describe, token check or listing may wait to be served. Its call has then timed out.
	maxReadDelay = 5 * time.Second
)

// readScheduler serves the reads of all leaders after their ReadIndex rounds. Any later state of the replica is a
// linearizable result, so a read can wait for a later step. Each priority has its own work budget, which is divided
// equally among accounts.
type readScheduler struct {
	*env
	queues [priorityListing + 1]share.Queue[scheduledRead]
}

type scheduledRead struct {
	readItem
	leader *leader
	since  Time
	list   *listing // once its scan has started
}

func (s *readScheduler) push(l *leader, it *readItem) {
	s.queues[classify(it.req)].Push(it.req.Account, scheduledRead{readItem: *it, leader: l, since: s.now})
}

// scheduleRead passes a confirmed read to the worker's readScheduler.
func (l *leader) scheduleRead(it *readItem) {
	l.scheduler.push(l, it)
	l.scheduled++
	if it.req.GetList() != nil {
		l.lists.begin()
	}
}

// finishRead records that a scheduled read has been answered.
func (l *leader) finishRead(it *readItem) {
	it.charge.release()
	l.scheduled--
	if it.req.GetList() != nil {
		l.lists.end()
	}
}

// run does one step's share of the reads, and returns the time at which it must run again, or 0.
func (s *readScheduler) run() (next Time) {
	now, budget := s.now, s.stepBudget()
	for p := range s.queues {
		q := &s.queues[p]
		q.LongWork = 2 * budget
		if priority(p) == priorityNew {
			q.LongWork, q.RestPerWork = largeDescription, describePace
		}
		q.Serve(now, budget, (*scheduledRead).serve)
		if at, ok := q.Next(now); ok {
			next = earliest(next, at)
		}
	}
	return next
}

// serve serves a read or continues its scan. Its work consists of the records that it visits, which it deducts from
// workLeft, and of the size of its responses.
func (x *scheduledRead) serve() (work int, done bool) {
	l := x.leader
	budget, replies := l.workLeft, len(l.out.Replies)
	done = true
	switch {
	case x.list == nil && l.now-x.since > maxReadDelay && !concernsLease(x.req):
		l.rejectRead(&x.readItem, ErrOverloaded)
	case x.req.GetList() != nil:
		done = l.lists.advance(x)
	default:
		l.serveRead(&x.readItem)
	}
	work = 1 + budget - l.workLeft
	for i := replies; i < len(l.out.Replies); i++ {
		l.out.Replies[i].Account = x.req.Account
		work += l.out.Replies[i].Response.SizeVT() / bytesPerRecord
	}
	if done {
		l.finishRead(&x.readItem)
	}
	return work, done
}

// failAll rejects the reads of a leader that steps down.
func (s *readScheduler) failAll(l *leader) {
	for p := range s.queues {
		s.queues[p].DeleteFunc(func(x *scheduledRead) bool {
			if x.leader == l {
				l.rejectRead(&x.readItem, ErrNotLeader)
			}
			return x.leader == l
		})
	}
}

// concernsLease reports whether a request renews or frees a lock, or a lease depends on it. That includes nil, which
// stands for the reads of the placement driver.
func concernsLease(q *nodev1.Request) bool { return classify(q) == priorityLease }
