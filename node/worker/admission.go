package worker

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

const (
	// Each lower priority is guaranteed 1/minShare of the requests of a step.
	minShare = 16
	// A step's work budget is recordsPerRequest times Limits.StepRequests. Each applied command and each hold or wait
	// in an inventory uses one unit. Once the budget is spent, inventories and applying on followers wait for the next
	// step.
	recordsPerRequest = 4
	// maxQueueDelay is the time that an acquire may wait for its proposal before it is
	// rejected. It exceeds the gateways' latency target, since rejecting at a gateway is cheaper.
	maxQueueDelay = Time(500 * time.Millisecond)
)

type priority int

const (
	priorityLease   priority = iota // frees a lock, or a lease depends on it
	priorityNew                     // acquires and point reads
	priorityListing                 // scans
	priorityFast                    // the fast tier
	priorities
)

// arrival is a request with the time at which the worker received it.
type arrival struct {
	Request
	at Time
}

// orderKey identifies the commands that must stay in FIFO order.
type orderKey struct {
	shard        uint32
	registration uint64
	name         string
}

// classify returns the request's priority, and a zero key if it needs no ordering.
func classify(q *nodev1.Request) (priority, orderKey) {
	switch op := q.GetOp().(type) {
	case *nodev1.Request_Acquire:
		return priorityNew, orderKey{q.Shard, op.Acquire.GetHeader().GetRegistration(), op.Acquire.GetName()}
	case *nodev1.Request_Release:
		return priorityLease, orderKey{q.Shard, op.Release.GetHeader().GetRegistration(), op.Release.GetName()}
	case *nodev1.Request_Cancel:
		return priorityLease, orderKey{q.Shard, op.Cancel.GetHeader().GetRegistration(), op.Cancel.GetName()}
	case *nodev1.Request_Describe, *nodev1.Request_CheckToken:
		return priorityNew, orderKey{}
	case *nodev1.Request_List, *nodev1.Request_ListRegistrations:
		return priorityListing, orderKey{}
	case *nodev1.Request_Fast:
		return priorityFast, orderKey{}
	}
	return priorityLease, orderKey{}
}

// admission queues the requests that exceed a step's budget. The host bounds it by
// not reading from gateways while Worker.Backlog is large. The zero value is ready to use.
type admission struct {
	queues [priorities][]arrival
	// keys records the queue of each key's commands. A command joins earlier ones
	// with its key regardless of its own priority, which keeps them in order.
	keys map[orderKey]keyQueue
}

type keyQueue struct {
	priority priority
	count    int
}

func (a *admission) len() (n int) {
	for _, q := range a.queues {
		n += len(q)
	}
	return n
}

func (a *admission) push(q arrival) {
	p, key := classify(q.Req)
	if key != (orderKey{}) {
		if a.keys == nil {
			a.keys = map[orderKey]keyQueue{}
		}
		k, queued := a.keys[key]
		if queued {
			p = k.priority
		}
		a.keys[key] = keyQueue{p, k.count + 1}
	}
	a.queues[p] = append(a.queues[p], q)
}

// pop dequeues requests up to the limit, highest priority first, and calls the given function on each.
func (a *admission) pop(limit int, serve func(*arrival)) {
	left := limit
	for p, queue := range a.queues {
		n := left
		for _, lower := range a.queues[p+1:] {
			n -= min(len(lower), max(limit/minShare, 1))
		}
		n = min(max(n, 1), len(queue))
		for i := range n {
			_, key := classify(queue[i].Req)
			if k := a.keys[key]; k.count > 1 {
				a.keys[key] = keyQueue{k.priority, k.count - 1}
			} else {
				delete(a.keys, key)
			}
			serve(&queue[i])
		}
		clear(queue[:n])
		a.queues[p], left = queue[n:], left-n
	}
	if a.len() == 0 {
		*a = admission{} // release the memory of a burst
	}
}

// admit handles this step's share of the new and the queued requests.
func (w *Worker) admit(requests []Request) {
	if w.admission.len() == 0 && len(requests) <= w.cfg.Limits.StepRequests {
		for _, q := range requests {
			w.request(&arrival{q, w.now})
		}
		return
	}
	for _, q := range requests {
		if q.Req.GetProbe().GetRenew() {
			w.request(&arrival{q, w.now}) // a renewal skips the queue, or its lease could expire there
		} else if w.fastBacklogFull(q.Req) {
			w.shedFast(q.Stream, q.Req)
		} else {
			w.admission.push(arrival{q, w.now})
		}
	}
	w.admission.pop(w.cfg.Limits.StepRequests, w.request)
}

// Backlog returns the number of requests that wait for a later step.
func (w *Worker) Backlog() int { return w.admission.len() }
