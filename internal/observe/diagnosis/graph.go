package diagnosis

import (
	"slices"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// maxSteps bounds the result of Why.
const maxSteps = 200

// Graph is the wait-for graph of the strict tier: each waiter has an edge to each holder of its lock, and each
// caller of a pool to the holders of the pool's names. No edge leads to the holder of a turn, because only the pool's
// names keep that holder waiting. A Graph is immutable.
type Graph struct {
	// Incomplete is set if a lock, a holder or a waiter is missing. That can hide a cycle, but not add one.
	Incomplete bool
	// Restricted is set if the reader may not read all names. The graph lacks the other locks.
	Restricted bool

	locks            []*lockv1.DescribeResponse // sorted by name
	waits            map[string][]queued        // by session
	pools            map[string]*pool           // by turn
	minAge, readTime time.Duration
}

// queued is a position in a lock's queue.
type queued struct {
	lock     *lockv1.DescribeResponse
	position int
}

func (q queued) waiter() *lockv1.Waiter { return q.lock.Queue[q.position] }

// Edge states that a waiter cannot proceed until a holder releases a lock.
type Edge struct {
	Lock   string
	Waiter *lockv1.Waiter
	Holder *lockv1.Holder
	// Pool is set if the waiter is a caller of that pool, and Lock is just one of the pool's names.
	Pool *lockv1.Pool
}

// NewGraph returns the graph of the given locks, which were all read within readTime. Deadlocks considers only the
// holds and waits that are older than both minAge and readTime. These all existed when the first lock was read, so
// reads at different times cannot combine into a cycle that never existed.
func NewGraph(locks []*lockv1.DescribeResponse, minAge, readTime time.Duration) *Graph {
	g := &Graph{
		locks: slices.Clone(locks), waits: make(map[string][]queued), minAge: max(minAge, readTime), readTime: readTime,
		pools: make(map[string]*pool),
	}
	slices.SortFunc(g.locks, func(a, b *lockv1.DescribeResponse) int { return strings.Compare(a.Name, b.Name) })
	g.linkPools()
	for _, l := range g.locks {
		g.Incomplete = g.Incomplete || l.Waiters > uint64(len(l.Queue)) || l.PoolsTruncated
		for i, w := range l.Queue {
			g.waits[w.Session] = append(g.waits[w.Session], queued{l, i})
		}
	}
	return g
}

// Step is one line of the tree that Why returns. Its Waiter is nil at depth 0, and otherwise belongs to the session of
// the parent step's Holder. Its Holder is nil if the lock has none, as during a lock-delay. If none of a pool's names
// is in the graph, its Lock is the pool's turn.
type Step struct {
	Edge
	Depth int
	// Delay is the lock's remaining lock-delay, or its remaining minimum hold if MinHold is set.
	Delay   time.Duration
	MinHold bool
	// Reservation is nil unless the lock is reserved.
	Reservation *lockv1.Reservation
	State       HolderState
}

// HolderState tells how a chain of waits continues at a holder.
type HolderState string

// The states of a holder.
const (
	// Running means that the holder waits for no strict lock, so the chain ends at its own work.
	Running HolderState = "running"
	// Unknown means that the holder waits for no lock in a graph that is incomplete or restricted.
	Unknown HolderState = "unknown"
	// Waiting means that the holder's waits are in the next steps, or were shown earlier.
	Waiting HolderState = "waiting"
	// InCycle means that the holder is also an ancestor of the step.
	InCycle HolderState = "cycle"
)

// Why returns, in depth-first order, the holders of a lock, the locks that those wait for, their holders, and so on.
// For a turn, it starts at the names of the pool. The lock need not be in the graph. truncated is set if the tree has
// more than 200 steps.
func (g *Graph) Why(lock *lockv1.DescribeResponse) (steps []Step, truncated bool) {
	states := make(map[string]HolderState) // InCycle for the sessions on the current path
	var visit func(*lockv1.DescribeResponse, Edge, int)
	visitWait := func(l *lockv1.DescribeResponse, w *lockv1.Waiter, depth int) {
		names, p := g.awaited(l)
		if len(names) == 0 && w != nil {
			steps = append(steps, Step{Edge: Edge{Lock: l.Name, Waiter: w, Pool: p}, Depth: depth})
		}
		for _, name := range names {
			visit(name, Edge{Lock: name.Name, Waiter: w, Pool: p}, depth)
		}
	}
	visit = func(l *lockv1.DescribeResponse, e Edge, depth int) {
		step := Step{
			Edge: e, Depth: depth, Delay: millis(l.DelayedMs), MinHold: l.MinHoldToken != 0, Reservation: l.Reservation,
		}
		if len(l.Holders) == 0 && len(steps) <= maxSteps {
			steps = append(steps, step)
		}
		for _, h := range l.Holders {
			if len(steps) > maxSteps {
				return
			}
			step.Holder, step.State = h, states[h.Session]
			expand := step.State == "" && len(g.waits[h.Session]) > 0
			if expand {
				step.State = Waiting
			} else if step.State == "" && (g.Incomplete || g.Restricted) {
				step.State = Unknown
			} else if step.State == "" {
				step.State = Running
			}
			steps = append(steps, step)
			if expand {
				states[h.Session] = InCycle
				for i, q := range g.waits[h.Session] {
					if g.pools[q.lock.Name] == nil || i == 0 || g.waits[h.Session][i-1].lock != q.lock {
						visitWait(q.lock, q.waiter(), depth+1) // a pool's names appear once for all calls of a session
					}
				}
				states[h.Session] = Waiting
			}
		}
	}
	visitWait(lock, nil, 0)
	return steps[:min(len(steps), maxSteps)], len(steps) > maxSteps
}

func millis(n uint64) time.Duration { return time.Duration(n) * time.Millisecond }
