package gateway

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

const (
	statusInterval = 2 * time.Second
	// minStatusInterval limits the reports that changes of readiness cause.
	minStatusInterval = 100 * time.Millisecond
	// statusTimeout bounds the call to one node.
	statusTimeout = time.Second
	// A streak of failures ends after streakGap without one. It is reported from minStreak, which outlasts an election.
	streakGap, minStreak = 5 * time.Second, 4 * time.Second
)

// reportStatus sends the gateway's statistics to one node, until the gateway stops. Diagnosis and the placement
// driver collect them from there. A change of readiness is reported at once.
func (g *Gateway) reportStatus() {
	for await.Receive(g.ctx, await.Next(minStatusInterval)) {
		select {
		case <-g.ctx.Done():
			return
		case <-g.readinessChanged:
		case <-await.Next(statusInterval):
		}
		g.sendStatus(g.ctx)
	}
}

// sendStatus tries the nodes in order until one takes the report or ctx ends.
func (g *Gateway) sendStatus(ctx context.Context) {
	q := &nodev1.ReportGatewayRequest{
		ClusterId: g.clusterID(), Status: g.status(), FastNames: g.fastNames.report(g.loop.now()),
	}
	for _, addr := range g.responsiveFirst() {
		call, cancel := context.WithTimeout(ctx, statusTimeout)
		q.UnixMs = time.Now().UnixMilli()
		_, err := nodev1.NewNodeServiceClient(g.conns.Conn(addr)).ReportGateway(call, q)
		cancel()
		if err == nil || ctx.Err() != nil {
			return
		}
	}
	if reason := g.refusal(); reason != "" && !q.Status.Stopped {
		g.reportRefusal(reason, false)
	}
}

func (g *Gateway) status() *placementv1.GatewayStatus {
	state := g.state.Load()
	s := &placementv1.GatewayStatus{
		Name: g.cfg.Name, Address: g.cfg.Listen, Region: g.cfg.Region, Embedded: g.cfg.Local != nil,
		NotReady: g.Unready(), Stopped: g.stopping.Load(), UptimeMs: uint64(time.Since(g.started).Milliseconds()),
		Streams: uint64(state.Streams), Sessions: uint64(state.sessions), SessionLimit: uint64(state.sessionLimit),
		Failures: g.metrics.failures.report(time.Now()), FailedRequests: g.metrics.failures.total.Load(),
	}
	s.Host, _ = os.Hostname() // only distinguishes gateways with the same configuration
	s.Name = cmp.Or(s.Name, s.Host, s.Address)
	if !s.Embedded {
		s.FailedLinks, s.FullResources = g.failedLinks(), g.cfg.Monitor.FullResources()
		if g.cfg.Describe != nil {
			g.cfg.Describe(s)
		}
	}
	return s
}

func (g *Gateway) failedLinks() []*placementv1.Link {
	links := g.conns.Links()
	for _, l := range links {
		l.Beacon = nil // the node with which the gateway shares its pool reports it
	}
	return slices.DeleteFunc(links, func(l *placementv1.Link) bool {
		return l.Failure == placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED
	})
}

// failureStreaks counts the requests that fail through no fault of their client, by reason. It is safe for concurrent
// use. The reasons are a fixed set, which bounds it.
type failureStreaks struct {
	total atomic.Uint64 // also counts superseded calls, which have no known cause

	mu      sync.Mutex
	streaks map[string]streak
}

type streak struct {
	first, last time.Time
	count       uint64
}

func (f *failureStreaks) addFailure(x *lockv1.Failure) {
	if x != nil {
		f.add(time.Now(), codes.Code(x.Code), reason.Of(x))
	}
}

func (f *failureStreaks) add(now time.Time, code codes.Code, why string) {
	if why == reason.CallSuperseded { // an SDK repeats a late acquire before it can time out
		f.total.Add(1)
	}
	if code != codes.Unavailable && code != codes.ResourceExhausted && code != codes.Internal ||
		why == "" || why == reason.QuotaExceeded || why == reason.LimitReached || why == reason.ShuttingDown {
		return
	}
	f.total.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.streaks == nil {
		f.streaks = map[string]streak{}
	}
	s := f.streaks[why]
	if now.Sub(s.last) > streakGap {
		s = streak{first: now}
	}
	f.streaks[why] = streak{s.first, now, s.count + 1}
}

// report returns the streaks in progress.
func (f *failureStreaks) report(now time.Time) (all []*placementv1.FailureStreak) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, why := range slices.Sorted(maps.Keys(f.streaks)) {
		if s := f.streaks[why]; now.Sub(s.last) <= streakGap && s.last.Sub(s.first) >= minStreak {
			all = append(all, &placementv1.FailureStreak{
				Reason: why, Requests: s.count, DurationMs: uint64(s.last.Sub(s.first).Milliseconds()),
			})
		}
	}
	return all
}
