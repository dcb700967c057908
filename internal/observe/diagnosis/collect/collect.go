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
	// A graph has at most maxLocks locks, taken from at most maxPages pages of that size.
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
	read("quotas", func() bool {
		s.Clients, _ = call[*placementv1.GetUsageResponse](ctx, invoke,
			placementv1.PlacementService_GetUsage_FullMethodName,
			&placementv1.GetUsageRequest{
				Scope: placementv1.QuotaScope_QUOTA_SCOPE_CLIENT, Limit: topRows, RejectedFirst: true,
			})
		return s.Clients != nil
	})
	if st.Health.Waits > 1 { // the search scans every lock table, and a cycle of two sessions needs two waits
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

// Waits reads the graph of up to 1,000 locks with waiters that the caller may read, with at most 50,000 holds and waits
// and without values. With a positive minAge it skips the locks that cannot be part of a deadlock of that age. It fails
// only if the locks cannot be listed.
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
				l, _ := call[*lockv1.DescribeResponse](ctx, invoke,
					lockv1.LockService_Describe_FullMethodName, &lockv1.DescribeRequest{Name: names[i]})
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

// contended is the result of listContended.
type contended struct {
	names                []string
	complete, restricted bool
}

// listContended returns the names of the locks with waiters. With a positive minAge, the oldest hold must be that old.
func listContended(ctx context.Context, invoke Invoke, minAge time.Duration) (list contended, _ error) {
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
			if len(list.names) == maxLocks {
				return list, nil
			}
			list.names = append(list.names, l.Name)
		}
		complete = complete && len(page.UnreachableShards) == 0
		if token = page.NextPageToken; token == "" {
			list.complete = complete
			return list, nil
		}
	}
	return list, nil
}
