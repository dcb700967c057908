package executor

import (
	"time"

	"github.com/mortise-lock/mortise/placement"
)

// inquiry is what tasks and migrations have in common: the leader of a shard has to be
// found, and is asked until it says that all is done.
type inquiry struct {
	shard uint32
	// operator is that of the map's list, or the migration; 0: neither.
	operator uint64
	// began and progressed are when it began and when it last came closer to its end.
	began, progressed time.Duration

	// asked is the effect that has no answer yet, and askedAt when it was begun.
	asked   uint64
	askedAt time.Duration
	// leader is whom to ask, if known; failures counts the attempts in vain since the
	// last answer, and due is when the next one may begin.
	leader   uint64
	failures int
	due      time.Duration
	// turn is whose turn it is when nobody knows who leads. It does not follow from
	// failures: those who have left a group name its last leader of their time, dead
	// or not, and with every other failure owed to that, some would never be asked.
	turn int
	// told is what people heard last of it.
	told string
}

// free says whether there is no answer to wait for and no pause to make.
func (e *Executor) free(q *inquiry, patience time.Duration) bool {
	if q.asked != 0 {
		e.wake(q.askedAt + patience)
		return false
	}
	if e.in.Now < q.due {
		e.wake(q.due)
		return false
	}
	return true
}

// lost says whether an answer did not come in time.
func (e *Executor) lost(q *inquiry, patience time.Duration) bool {
	return q.asked != 0 && e.in.Now >= q.askedAt+patience
}

// whom finds the node to ask now.
func (e *Executor) whom(q *inquiry) uint64 {
	node := q.leader
	if node == 0 && q.failures == 0 {
		node = e.in.Loads.Shard(q.shard).Leader
	}
	if node == 0 {
		// Whoever has a replica leads, or knows who does.
		replicas := placement.ShardByID(e.in.Map, q.shard).Replicas
		node = replicas[q.turn%len(replicas)].Node
		q.turn++
	}
	return node
}

// again pauses after a failure, twice as long each time, and not for long if somebody
// knew who leads.
func (e *Executor) again(q *inquiry, leader uint64) {
	most := backOffMax
	if leader != 0 {
		most = pollSlow
	}
	q.due = e.in.Now + min(pollFast<<min(q.failures, 10), most)
	q.failures++
	q.asked, q.leader = 0, leader
	e.wake(q.due)
}

// hopeless calls off what gets nowhere.
func (e *Executor) hopeless(q *inquiry) bool {
	if e.proposing(q.shard) {
		return false
	}
	reason := ""
	switch {
	case e.in.Now-q.progressed >= CatchUpStall:
		reason = "no progress for " + CatchUpStall.String()
	case e.in.Now-q.began >= CatchUpLimit:
		reason = "not done within " + CatchUpLimit.String()
	default:
		return false
	}
	if with := reason + ": " + q.told; q.told != "" && placement.CheckAuthor("", with) == nil {
		reason = with
	}
	e.event(q.shard, q.operator, "to be called off: %s", reason)
	e.propose(placement.CancelOperator{Operator: q.operator, Reason: reason}, proposal{shard: q.shard})
	q.due = e.in.Now + pollFast
	return true
}

// tell reports what is being waited for, once.
func (e *Executor) tell(q *inquiry, text string) {
	if text != "" && text != q.told {
		e.event(q.shard, q.operator, "%s", text)
	}
	q.told = text
}
