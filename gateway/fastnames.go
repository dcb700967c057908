package gateway

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
	"github.com/mortise-lock/mortise/proto/fast"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// fastNames counts the fast acquires of the busiest names in the last minute. It is safe for concurrent use.
type fastNames struct {
	mu     sync.Mutex
	window *sketch.Window
}

func newFastNames() *fastNames {
	return &fastNames{window: sketch.NewWindow(time.Minute, load.MaxFastNames, 0)}
}

// observe counts the acquires that reached the backend, granted or not.
func (f *fastNames) observe(outcomes []core.FastOutcome, now core.Time) {
	if len(outcomes) == 0 {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range outcomes {
		if o := &outcomes[i]; o.Verb == fast.Acquire && o.Name != "" {
			f.window.Add(now, o.Name, 1)
		}
	}
}

func (f *fastNames) report(now core.Time) *nodev1.ReportFastNamesRequest {
	f.mu.Lock()
	recent, covers := f.window.Recent(now), f.window.Covers(now)
	f.mu.Unlock()
	q := &nodev1.ReportFastNamesRequest{WindowMs: uint64(covers.Milliseconds()), MaxUnlisted: recent.Missing()}
	for _, it := range recent.Top(load.MaxFastNames) {
		q.Names = append(q.Names, &nodev1.HotName{Name: it.Name, Count: it.Count, ErrorBound: it.Error})
	}
	return q
}

// reportFastNames sends periodic reports to the placement driver until the gateway stops. A failed report is not
// repeated, but the next one goes through another node.
func (g *Gateway) reportFastNames() {
	ticker := time.NewTicker(load.FastReportInterval)
	defer ticker.Stop()
	for process, failures := rand.Uint64(), 0; ; {
		select {
		case <-g.ctx.Done():
			return
		case <-ticker.C:
		}
		q := g.fastNames.report(g.loop.now())
		if len(q.Names) == 0 {
			continue
		}
		q.ClusterId, q.Process = g.clusterID(), process
		addrs := g.nodeAddresses()
		if err := g.sendFastNames(addrs[failures%len(addrs)], q); err != nil {
			g.log.Debug("failed to report the hottest fast locks", "err", err)
			failures++
		}
	}
}

func (g *Gateway) sendFastNames(addr string, q *nodev1.ReportFastNamesRequest) error {
	ctx, cancel := context.WithTimeout(g.ctx, load.FastReportInterval)
	defer cancel()
	_, err := nodev1.NewPeerServiceClient(g.conns.Conn(addr)).ReportFastNames(ctx, q)
	return err
}
