package quota

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/reason"
)

const (
	// ledgersPerRegion is the number of nodes in each region that receive all reports.
	ledgersPerRegion = 3
	// syncTimeout bounds the wait for the first response to a report.
	syncTimeout = 2 * time.Second
)

// Run exchanges usage reports with the nodes until ctx is done.
func (e *Enforcer) Run(ctx context.Context) {
	await.Every(ctx, quota.SyncInterval, func() {
		e.mu.Lock()
		requests := e.meter.Report(e.now())
		e.mu.Unlock()
		var wg sync.WaitGroup
		for _, q := range requests {
			wg.Go(func() {
				responses, counts := e.broadcast(ctx, q)
				if len(responses) == 0 {
					e.syncErrors.Inc()
				}
				e.mu.Lock()
				defer e.mu.Unlock()
				e.meter.Sync(q, responses, counts != countsPending)
			})
		}
		wg.Wait()
	})
}

// recipients returns the request for each node's address. The ledgers get q, and the other nodes are involved only if
// it asks for counts. Every gateway selects the same ledgers, because the map is sorted by node ID.
func recipients(m *placementv1.Map, q *nodev1.SyncUsageRequest) map[string]*nodev1.SyncUsageRequest {
	var forOthers *nodev1.SyncUsageRequest
	if slices.ContainsFunc(q.Accounts, (*nodev1.AccountReport).GetWantCounts) {
		forOthers = quota.WithoutSessions(q)
	}
	requests, perRegion := map[string]*nodev1.SyncUsageRequest{}, map[string]int{}
	for _, n := range m.GetNodes() {
		perRegion[n.Region]++
		if perRegion[n.Region] <= ledgersPerRegion {
			requests[n.Address] = q
		} else if forOthers != nil {
			requests[n.Address] = forOthers
		}
	}
	return requests
}

// broadcast sends q to its recipients and returns the responses. Once it has one, it waits for the others only until
// SyncInterval has passed, so that an unresponsive node does not delay the next report.
func (e *Enforcer) broadcast(
	ctx context.Context, q *nodev1.SyncUsageRequest,
) ([]*nodev1.SyncUsageResponse, coverage) {
	e.mu.Lock()
	m := e.m
	e.mu.Unlock()
	q.ClusterId = m.GetClusterId()
	requests := recipients(m, q)
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	due := time.Now().Add(quota.SyncInterval)
	type result struct {
		node     uint64
		response *nodev1.SyncUsageResponse
	}
	results := make(chan result, len(requests))
	for _, n := range m.GetNodes() {
		request := requests[n.Address]
		if request == nil {
			continue
		}
		go func() {
			// The cause of a failure does not matter, only the missing response.
			r, _ := nodev1.NewNodeServiceClient(e.cfg.Conn(n)).SyncUsage(ctx, request)
			results <- result{n.Id, r}
		}()
	}
	var responses []*nodev1.SyncUsageResponse
	answered := make(map[uint64]bool, len(requests))
	for range requests {
		r := <-results
		answered[r.node] = r.response != nil
		if r.response != nil {
			responses = append(responses, r.response)
			if len(responses) == 1 {
				defer time.AfterFunc(time.Until(due), cancel).Stop()
			}
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return responses, e.silence.record(e.now(), m, answered)
}

// Usage implements PlacementService.GetUsage. It leaves the holds and waiters unset if a shard may be uncounted.
func (e *Enforcer) Usage(ctx context.Context, q *placementv1.GetUsageRequest) (*placementv1.GetUsageResponse, error) {
	if q.Scope != quota.Client && q.Scope != quota.Prefix {
		return nil, reason.Error(codes.InvalidArgument, reason.InvalidField, "scope must be CLIENT or PREFIX")
	}
	ledgers, _ := e.broadcast(ctx, &nodev1.SyncUsageRequest{WantTraffic: true})
	if len(ledgers) == 0 {
		return nil, reason.Error(codes.Unavailable, reason.NoLeader, "no node responded to the usage query")
	}
	e.mu.Lock()
	table := e.meter.Table()
	e.mu.Unlock()
	r := table.Busiest(q, ledgers)
	responses, counts := e.broadcast(ctx, quota.CountsQuery(q.Scope, r.Usage))
	quota.AddCounts(r.Usage, responses)
	if counts != countsComplete {
		for _, u := range r.Usage {
			u.Holds, u.Waiters = nil, nil
		}
	}
	return r, nil
}
