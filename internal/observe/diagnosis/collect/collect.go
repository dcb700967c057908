// Package collect reads the inputs of package diagnosis through the public API, and thus with the caller's permissions.
package collect

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

const (
	// optionalTimeout bounds the reads that follow the cluster's status.
	optionalTimeout = 2 * time.Second
	// DeadlockAge is how long a cycle must have lasted to become a finding.
	DeadlockAge = 5 * time.Second
	// A graph has at most maxLocks locks with waiters and as many other names of pools, taken from at most maxPages
	// pages of that size.
	maxLocks, maxPages = 1000, 10
	// maxEntries bounds the holds and waits of a graph, of which each lock can have 1,100.
	maxEntries = 50_000
	// concurrentReads bounds the Describe calls in flight.
	concurrentReads = 16
	// topRows is the number of busiest locks and clients that are examined.
	topRows = 100
)

// Invoke makes a unary call of LockService or PlacementService, given the method's full name. It must be safe for
// concurrent use.
type Invoke func(ctx context.Context, method string, req proto.Message) (proto.Message, error)

func call[R proto.Message](ctx context.Context, invoke Invoke, method string, req proto.Message) (zero R, _ error) {
	resp, err := invoke(ctx, method, req)
	if err != nil {
		return zero, err
	}
	return resp.(R), nil
}

// State reads the cluster's status and passes it to Complete. It returns only the error of that first call, which needs
// no quorum.
func State(ctx context.Context, invoke Invoke) (diagnosis.State, error) {
	st, err := call[*placementv1.ClusterStatusResponse](ctx, invoke,
		placementv1.PlacementService_ClusterStatus_FullMethodName, &placementv1.ClusterStatusRequest{})
	if err != nil {
		return diagnosis.State{}, err
	}
	return Complete(ctx, invoke, st), nil
}

// Complete reads the inputs other than the cluster's status, within 2 s. Failures are listed in State.Unchecked.
func Complete(ctx context.Context, invoke Invoke, st *placementv1.ClusterStatusResponse) diagnosis.State {
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	s := diagnosis.State{Now: time.Now(), Cluster: st}
	var mu sync.Mutex
	var wg sync.WaitGroup
	read := func(subject string, succeeds func() bool) {
		wg.Go(func() {
			if !succeeds() {
				mu.Lock()
				defer mu.Unlock()
				s.Unchecked = append(s.Unchecked, subject)
			}
		})
	}
	read("hot names", func() bool {
		s.Loads, _ = call[*placementv1.LoadsResponse](ctx, invoke,
			placementv1.PlacementService_Loads_FullMethodName, &placementv1.LoadsRequest{Names: topRows})
		return s.Loads != nil
	})
	read("stuck operations", func() bool {
		s.Placement, _ = call[*placementv1.PlacementStatusResponse](ctx, invoke,
			placementv1.PlacementService_PlacementStatus_FullMethodName, &placementv1.PlacementStatusRequest{})
		return s.Placement != nil
	})
	read("home regions", func() bool {
		s.Pins, _ = call[*placementv1.ListPinsResponse](ctx, invoke,
			placementv1.PlacementService_ListPins_FullMethodName, &placementv1.ListPinsRequest{})
		return s.Pins != nil
	})
	usage := func(scope placementv1.QuotaScope, withQuota bool) *placementv1.GetUsageResponse {
		r, _ := call[*placementv1.GetUsageResponse](ctx, invoke, placementv1.PlacementService_GetUsage_FullMethodName,
			&placementv1.GetUsageRequest{Scope: scope, Limit: topRows, WithQuota: withQuota, RejectedFirst: true})
		return r
	}
	read("quotas", func() bool {
		s.Clients = usage(placementv1.QuotaScope_QUOTA_SCOPE_CLIENT, false)
		s.Prefixes = usage(placementv1.QuotaScope_QUOTA_SCOPE_PREFIX, true)
		return s.Clients != nil && s.Prefixes != nil
	})
	// The search scans every lock table. A cycle of two sessions has a queued acquire, unless both are first in pools.
	if st.Health.Waits > 0 {
		read("deadlocks", func() bool {
			s.Waits, _ = Waits(ctx, invoke, DeadlockAge)
			if s.Waits == nil || s.Waits.Incomplete {
				return false
			}
			_, complete := s.Waits.Deadlocks()
			return complete
		})
	}
	wg.Wait()
	slices.Sort(s.Unchecked)
	return s
}

// Waits reads the graph of up to 1,000 locks with waiters that the caller may read, and of up to 1,000 other names for
// which pools wait. The graph has at most 50,000 holds and waits, and no values. With a positive minAge, Waits skips
// the locks that cannot be part of a deadlock of that age. It fails only if the locks cannot be listed.
func Waits(ctx context.Context, invoke Invoke, minAge time.Duration) (*diagnosis.Graph, error) {
	list, err := listContended(ctx, invoke, minAge)
	if err != nil {
		return nil, err
	}
	names := list.names
	start, locks := time.Now(), make([]*lockv1.DescribeResponse, len(names))
	var next, entries atomic.Int64
	var wg sync.WaitGroup
	for range min(concurrentReads, len(names)) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(names)) && ctx.Err() == nil; i = next.Add(1) - 1 {
				l, _ := describe(ctx, invoke, names[i])
				if entries.Add(int64(len(l.GetHolders())+len(l.GetQueue()))) > maxEntries {
					return
				}
				for _, h := range l.GetHolders() {
					h.Options = nil
				}
				locks[i] = l
			}
		})
	}
	wg.Wait()
	locks = slices.DeleteFunc(locks, func(l *lockv1.DescribeResponse) bool { return l == nil })
	g := diagnosis.NewGraph(locks, minAge, time.Since(start))
	g.Incomplete = g.Incomplete || !list.complete || len(locks) < len(names)
	g.Restricted = list.restricted
	return g, nil
}

func describe(ctx context.Context, invoke Invoke, name string) (*lockv1.DescribeResponse, error) {
	return call[*lockv1.DescribeResponse](ctx, invoke,
		lockv1.LockService_Describe_FullMethodName, &lockv1.DescribeRequest{Name: name})
}

// Demand reads the queues of the pools that wait for a lock. A queue that cannot be read has a Problem.
func Demand(ctx context.Context, invoke Invoke, lock *lockv1.DescribeResponse) diagnosis.Demand {
	queues := make([]diagnosis.PoolQueue, len(lock.Pools))
	var wg sync.WaitGroup
	for i, p := range lock.Pools {
		wg.Go(func() {
			if turn, err := describe(ctx, invoke, p.Turn); err == nil {
				queues[i] = diagnosis.NewPoolQueue(p, turn)
			} else {
				queues[i] = diagnosis.PoolQueue{Pool: p, Problem: "the lock at which they queue is unavailable"}
			}
		})
	}
	wg.Wait()
	return diagnosis.NewDemand(lock, queues)
}

// contended is the result of listContended.
type contended struct {
	names                []string
	complete, restricted bool

	added map[string]bool
	// queues counts the turns and the locks with waiters among the names, and pooled counts the others.
	queues, pooled int
}

// add adds a name that count applies to, and reports whether count had room.
func (c *contended) add(name string, count *int) bool {
	if !c.added[name] && *count < maxLocks {
		c.names, c.added[name] = append(c.names, name), true
		*count++
	}
	return c.added[name]
}

// listContended returns the names of the locks for which waiters or pools wait, and the turns of those pools. With a
// positive minAge, the oldest hold of a listed lock must be that old.
func listContended(ctx context.Context, invoke Invoke, minAge time.Duration) (list contended, _ error) {
	list.added = make(map[string]bool)
	complete, token := true, ""
	for range maxPages {
		page, err := call[*lockv1.ListResponse](ctx, invoke, lockv1.LockService_List_FullMethodName,
			&lockv1.ListRequest{WithWaiters: true, PageToken: token, PageSize: new(uint32(maxLocks))})
		if err != nil {
			return list, err
		}
		list.restricted = list.restricted || page.Restricted
		for _, l := range page.Locks {
			if minAge > 0 && (len(l.Holders) == 0 || l.Holders[0].HeldForMs < uint64(minAge.Milliseconds())) {
				continue
			}
			if (len(l.Pools) > 0 || l.PoolsTruncated) && l.Waiters == 0 {
				complete = list.add(l.Name, &list.pooled) && complete
			} else if !list.add(l.Name, &list.queues) {
				return list, nil
			}
			for _, p := range l.Pools {
				complete = list.add(p.Turn, &list.queues) && complete
			}
		}
		complete = complete && len(page.UnreachableShards) == 0
		if token = page.NextPageToken; token == "" {
			list.complete = complete
			return list, nil
		}
	}
	return list, nil
}
