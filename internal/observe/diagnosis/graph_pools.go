package diagnosis

import (
	"slices"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// pool is a pool in a Graph. Its first caller waits for any Count of its Size names.
type pool struct {
	*lockv1.Pool
	queue *lockv1.DescribeResponse
	// names has those of the names that are in the graph. The others may be free.
	names []*lockv1.DescribeResponse
}

// linkPools replaces each turn of the graph by the queue of its pool, and connects that queue to the pool's names.
func (g *Graph) linkPools() {
	listed := make(map[string]bool)
	for _, l := range g.locks {
		for _, p := range l.Pools {
			listed[p.Turn] = true
		}
	}
	for i, l := range g.locks {
		if listed[l.Name] || lockv1.IsTurn(l.Name) {
			g.locks[i] = asQueue(l)
			g.pools[l.Name] = &pool{Pool: &lockv1.Pool{Turn: l.Name}, queue: g.locks[i]}
		}
	}
	for i, l := range g.locks {
		for _, p := range l.Pools {
			if known := g.pools[p.Turn]; known != nil {
				g.locks[i] = withoutFirstCaller(g.locks[i], known.queue.Queue)
			}
		}
		for _, p := range g.locks[i].Pools {
			if known := g.pools[p.Turn]; known != nil {
				known.add(g.locks[i], p)
			}
		}
	}
}

// add adds a name that lists the pool as p. A name may still show the needs of an earlier caller, so the pool takes the
// values that block least.
func (known *pool) add(name *lockv1.DescribeResponse, p *lockv1.Pool) {
	known.names = append(known.names, name)
	known.Size = max(known.Size, p.Size, uint32(len(known.names)))
	if known.Count == 0 || p.Count < known.Count {
		known.Count = p.Count
	}
}

// awaited returns the locks whose holders keep the waiters of l waiting, and the pool if l is a turn.
func (g *Graph) awaited(l *lockv1.DescribeResponse) ([]*lockv1.DescribeResponse, *lockv1.Pool) {
	if p := g.pools[l.Name]; p != nil {
		return p.names, p.Pool
	} else if lockv1.IsTurn(l.Name) {
		return nil, &lockv1.Pool{Turn: l.Name}
	}
	return []*lockv1.DescribeResponse{l}, nil
}

// hasUnknownPool reports whether a lock of the graph may omit a pool, or lists a pool whose turn is missing. One of the
// lock's waiters may then be the first caller of that pool.
func (g *Graph) hasUnknownPool(name string) bool {
	i, _ := slices.BinarySearchFunc(g.locks, name, func(l *lockv1.DescribeResponse, name string) int {
		return strings.Compare(l.Name, name)
	})
	return g.locks[i].PoolsTruncated ||
		slices.ContainsFunc(g.locks[i].Pools, func(p *lockv1.Pool) bool { return g.pools[p.Turn] == nil })
}
