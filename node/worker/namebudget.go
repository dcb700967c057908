package worker

import (
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// A fight over one name, where thousands ask again and again for what one can have,
// would take log, disk and processor away from the shard's other names. So each name
// has a bucket: what a leader admitted for it is paid off at Limits.NameAcquires a
// second, and whoever asks for a name that owes too much is told when to come again.
// Nothing is proposed for it.
//
// A name that has the shard for itself harms nobody and is not limited; nor is one
// that takes a small part of what a large machine does for the others.

const (
	// budgetNames bounds the names whose debts are known. One that owes much keeps its
	// place; what is asked for now and then has paid within a millisecond.
	budgetNames = 32
	// nameCredit is what a name may owe: a second's worth. Those who wait in the queue
	// may go twice as far, so that who asks again and again does not keep them out.
	nameCredit = Time(time.Second)
	// queuesFrom is the wait limit from which an acquire counts as one that queues.
	queuesFrom = int64(time.Second)
	// nameCompany is how many acquires of other names in a second make a shard one
	// that a name does not have for itself.
	nameCompany = 10
	// nameShare: a name may always have a nameShare-th of what the others get.
	nameShare = 4
	// Those who are rejected come again one after the other, within these bounds.
	minNameTurn, maxNameTurn = Time(20 * time.Millisecond), Time(time.Second)
)

// nameBudgets are the buckets of one shard, for the leader. The zero value is ready.
type nameBudgets struct {
	names []nameBudget
	// Acquires admitted in the second that began at since, and in the one before.
	since       Time
	now, before int
}

type nameBudget struct {
	name uint64 // its hash
	// paidAt is when all that was admitted will be paid off.
	paidAt      Time
	now, before int
	// turn is when the last one who was rejected is to come again.
	turn Time
}

// charge takes an acquire into account. limit is 0 if it may be proposed; else it is
// the rate that was exceeded, and after is when to ask again.
func (b *nameBudgets) charge(at Time, name uint64, rate int, queues, behind bool) (limit int, after time.Duration) {
	b.roll(at)
	n := b.find(at, name)
	if n == nil { // a crowd of names, of which none takes much
		b.now++
		return 0, 0
	}
	others := max(b.now-n.now, b.before-n.before)
	alone := others < nameCompany && !behind
	limit = max(rate, others/nameShare)
	credit := nameCredit
	if queues && !alone {
		credit *= 2
	}
	switch owed, each := max(n.paidAt-at, 0), Time(time.Second)/Time(limit); {
	case owed+each <= credit:
		n.paidAt = at + owed + each
	case !alone:
		n.turn = min(max(n.turn, at+owed+each-credit)+each, at+maxNameTurn)
		return limit, time.Duration(max(n.turn-at, minNameTurn))
	}
	n.now++
	b.now++
	return 0, 0
}

// roll begins a new second when one is over.
func (b *nameBudgets) roll(at Time) {
	passed := at - b.since
	if passed < Time(time.Second) {
		return
	}
	stale := passed >= 2*Time(time.Second)
	next := func(now, before *int) {
		if *before, *now = *now, 0; stale {
			*before = 0
		}
	}
	next(&b.now, &b.before)
	for i := range b.names {
		next(&b.names[i].now, &b.names[i].before)
	}
	b.since = at
}

// find returns the name's bucket. A new name takes the place of the one that was asked
// for least among those that owe nothing; nil if there is none.
func (b *nameBudgets) find(at Time, name uint64) *nameBudget {
	var free *nameBudget
	for i := range b.names {
		n := &b.names[i]
		if n.name == name {
			return n
		}
		if n.paidAt <= at && (free == nil || n.now+n.before < free.now+free.before) {
			free = n
		}
	}
	if len(b.names) < budgetNames {
		b.names = append(b.names, nameBudget{name: name})
		return &b.names[len(b.names)-1]
	}
	if free != nil {
		*free = nameBudget{name: name}
	}
	return free
}

// overBudget rejects an acquire of a name that takes too much of a busy shard. What
// the state knows already is let in: to repeat it after a change of leader must not
// cost anybody a place in the queue.
func (r *replica) overBudget(stream StreamID, id uint64, c *shard.Command) bool {
	if !r.ready {
		return false
	}
	limits := &r.w.cfg.Limits
	limit, after := r.budgets.charge(r.w.now, shard.HashName(c.Name), limits.NameAcquires, c.Wait >= queuesFrom, r.load >= limits.PendingCommands/8)
	if limit == 0 || r.m.Knows(c.Registration, c.Acquire, c.Name) {
		return false
	}
	r.w.counters.Rejected++
	r.w.counters.NameRejected++
	f := fail(codes.ResourceExhausted, reason.ShardOverloaded, "this name is asked for more than %d times a second (limit name_acquires) in a shard that others need, too: "+
		"queue for it with a wait instead of trying again and again, or spread the work over several finer names", limit)
	f.Detail.Field, f.Detail.Rule = "name", "must not take the shard from all other names"
	f.Detail.Shard, f.Detail.LimitName, f.Detail.LimitValue = uint32(r.shard), "name_acquires", uint64(limit)
	f.Detail.RetryAfterMs = uint64(after / time.Millisecond)
	r.w.reject(stream, id, f, nil)
	return true
}
