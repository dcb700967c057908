package route

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// MaxWait is how long a new acquire waits for its turn before it is shed, and then before it may be retried.
	MaxWait = time.Second
	// maxLastWait replaces MaxWait for an account's last acquire. With the node's latency, it stays below the time
	// after which a client reuses the acquire's slot.
	maxLastWait = 1600 * time.Millisecond
	// minAdmitted is the part of a node's limit that does not depend on latency. It makes the limits of all gateways
	// converge to the same value, and keeps the batches of a slow disk large.
	minAdmitted = 64
)

// admission limits the new acquires in flight at a congested node. The others wait in the gateway, where they delay no
// renewal or release, and where accounts can take turns.
type admission struct {
	d    *Dispatcher
	node *Node
	// inFlight counts only the acquires that had a turn, so that those which need none cannot starve the queue.
	limit, inFlight int
	queue           share.Queue[*waiter]
	waiting         int // the waiters in queue that still have a request
	timer           timer.Timer
}

// A waiter is a new acquire in an admission queue.
type waiter struct {
	admission *admission
	request   *Request // nil once it has started, been shed or been stopped
	shard     *Shard
	timer     timer.Timer
}

func (a *admission) init(n *Node) {
	a.d, a.node, a.limit, a.timer.Fire = n.d, n, minAdmitted, a.drain
}

// resize applies Little's law to an acquire that had the given latency behind so many others. The limit is the number
// that would have caused TargetLatency, but at most twice as many, because a fast response may be an exception.
func (a *admission) resize(ahead int, latency time.Duration) {
	a.limit = minAdmitted + int(time.Duration(ahead)*TargetLatency/max(latency, TargetLatency/2))
}

func (a *admission) count(delta int) {
	a.inFlight += delta
	a.schedule()
}

// schedule drains the queue at the end of the step, when no other request is being handled.
func (a *admission) schedule() {
	if a.waiting > 0 && a.inFlight < a.limit {
		a.d.timers.Within(&a.timer, 0)
	}
}

func (a *admission) drain() {
	a.queue.Serve(0, a.limit-a.inFlight, func(next **waiter) (work int, ok bool) {
		r := (*next).request
		if r == nil {
			return 0, true
		}
		if a.node.backlogs[r.Msg.Account] != nil {
			// The acquire would count as in flight for as long as the backlog lasts, at the expense of other accounts.
			(*next).shed()
			return 0, true
		}
		r.leaveAdmission()
		r.hadTurn = true
		r.Owner.(Rerouter).Reroute()
		return 1, true
	})
	a.schedule() // some may not have reached this node
}

// leaveAdmission ends the request's wait for its turn, if it has one.
func (r *Request) leaveAdmission() {
	w := r.waiter
	if w == nil {
		return
	}
	a := w.admission
	a.d.timers.Stop(&w.timer)
	a.d.load.add(r.Msg.Account, -1)
	a.waiting--
	r.waiter, w.request, w.timer.Fire = nil, nil, nil
}

// TurnFailure returns the rejection of a request that still waits for its turn, or nil.
func (r *Request) TurnFailure() *lockv1.Failure {
	if r.waiter == nil {
		return nil
	}
	return r.waiter.shard.overloaded()
}

// Admit starts an acquire that is known to be new, by calling Reroute of its owner. If the leader of its shard is
// congested and its account is among the causes, it first waits for its turn, and fails with OVERLOADED after MaxWait.
func (d *Dispatcher) Admit(r *Request) {
	if d.load.heavy(r.Msg.Account) {
		s := d.shardOf(r.Name)
		if s != nil && s.Leader() != nil && s.Congested() {
			s.Leader().admission.enqueue(r, s)
			return
		}
	}
	r.Owner.(Rerouter).Reroute()
}

func (a *admission) enqueue(r *Request, s *Shard) {
	w := &waiter{admission: a, request: r, shard: s}
	r.waiter = w
	w.timer.Fire = w.onTimeout
	a.d.timers.After(&w.timer, MaxWait)
	a.d.load.add(r.Msg.Account, 1)
	a.queue.Push(r.Msg.Account, w)
	a.waiting++
	a.schedule()
}

// onTimeout sheds the waiter, unless it is its account's last. An account with one acquire at a time is thus served
// even if a round of turns takes longer than MaxWait.
func (w *waiter) onTimeout() {
	a := w.admission
	if *a.queue.Last(w.request.Msg.Account) != w {
		w.shed()
		return
	}
	w.timer.Fire = w.shed
	a.d.timers.After(&w.timer, maxLastWait-MaxWait)
}

// shed fails the waiter's request with OVERLOADED.
func (w *waiter) shed() {
	r, s := w.request, w.shard
	r.leaveAdmission()
	s.shedding = true
	r.Owner.OnResponse(&nodev1.Response{Failure: s.overloaded()})
}

func (s *Shard) overloaded() *lockv1.Failure {
	return s.failure(codes.ResourceExhausted, reason.Overloaded, uint64(MaxWait.Milliseconds()),
		fmt.Sprintf("shard %d is overloaded; retry later", s.ID))
}
