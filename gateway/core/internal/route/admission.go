package route

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// MaxWait is how long a new acquire waits for its turn before it is shed, and then before it may be retried. With
	// the node's latency, it stays below the time after which a client reuses the acquire's slot.
	MaxWait = time.Second
	// minAdmitted is the part of a node's limit that does not depend on latency. It makes the limits of all gateways
	// converge to the same value, and keeps the batches of a slow disk large.
	minAdmitted = 64
)

// admission limits the new acquires in flight at a congested node. The others wait in the gateway, where they delay no
// renewal or release, and where accounts can take turns.
type admission struct {
	d               *Dispatcher
	limit, inFlight int
	queue           share.Queue[*waiter]
	waiting         int // the waiters in queue that have not been shed
	timer           timer.Timer
}

// A waiter is a new acquire in an admission queue. Its timer is active until it starts or is shed.
type waiter struct {
	request *Request
	timer   timer.Timer
}

func (a *admission) init(d *Dispatcher) { a.d, a.limit, a.timer.Fire = d, minAdmitted, a.drain }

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
		w := *next
		if !w.timer.Active() {
			return 0, true
		}
		a.leave(w)
		w.request.Owner.(Rerouter).Reroute()
		return 1, true
	})
	a.schedule() // some may have been abandoned
}

func (a *admission) leave(w *waiter) {
	a.d.timers.Stop(&w.timer)
	a.d.load.add(w.request.Msg.Account, -1)
	a.waiting--
}

// Admit starts an acquire that is known to be new, by calling Reroute of its owner. If the leader of its shard is
// congested and its account is among the causes, it first waits for its turn, and fails with OVERLOADED after MaxWait.
// An owner that has abandoned the acquire meanwhile must ignore both.
func (d *Dispatcher) Admit(r *Request) {
	r.isNew = true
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
	w := &waiter{request: r}
	w.timer.Fire = func() {
		a.leave(w)
		w.request, w.timer.Fire, s.shedding = nil, nil, true
		r.Owner.OnResponse(&nodev1.Response{Failure: s.failure(codes.ResourceExhausted, reason.Overloaded,
			uint64(MaxWait.Milliseconds()), fmt.Sprintf("shard %d is overloaded; retry later", s.ID))})
	}
	a.d.timers.After(&w.timer, MaxWait)
	a.d.load.add(r.Msg.Account, 1)
	a.queue.Push(r.Msg.Account, w)
	a.waiting++
	a.schedule()
}
