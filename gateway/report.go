package gateway

import (
	"cmp"
	"context"
	"os"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const (
	statusInterval = 2 * time.Second
	// minStatusInterval limits the reports that changes of readiness cause.
	minStatusInterval = 100 * time.Millisecond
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

func (g *Gateway) sendStatus(ctx context.Context) {
	q := &nodev1.ReportGatewayRequest{Status: g.status(), FastNames: g.fast.BusiestNames(g.loop.Now())}
	if g.cluster.Report(ctx, q) || q.Status.Stopped {
		return
	}
	if reason := g.cluster.Refusal(); reason != "" {
		g.reportRefusal(reason, false)
	}
}

// reportRefusal tells a seed why a standalone gateway cannot join, and whether it exits for that reason.
func (g *Gateway) reportRefusal(reason string, exits bool) {
	if g.cfg.Local != nil {
		return
	}
	relay.ReportRefusal(g.ctx, g.nodeOptions(), g.cfg.Seeds,
		&placementv1.Refusal{
			Name: g.status().Name, Address: g.cfg.Listen, Gateway: true, Reason: reason, Exited: exits,
		})
}

func (g *Gateway) status() *placementv1.GatewayStatus {
	state := g.state.Load()
	s := &placementv1.GatewayStatus{
		Name: g.cfg.Name, Address: g.cfg.Listen, Region: g.cfg.Region, Embedded: g.cfg.Local != nil,
		NotReady: g.Unready(), Stopped: g.stopping.Load(), UptimeMs: uint64(time.Since(g.started).Milliseconds()),
		Streams: uint64(state.Streams), Sessions: uint64(state.sessions), SessionLimit: uint64(state.sessionLimit),
	}
	s.Failures, s.FailedRequests = g.service.Failures()
	s.ExpiringCredentials = g.guard.ExpiringCredentials()
	s.Host, _ = os.Hostname() // only distinguishes gateways with the same configuration
	s.Name = cmp.Or(s.Name, s.Host, s.Address)
	if !s.Embedded {
		s.FailedLinks, s.FullResources = g.cluster.FailedLinks(), g.cfg.Monitor.FullResources()
		s.Resources = g.cfg.Monitor.Resources()
		if g.cfg.Describe != nil {
			g.cfg.Describe(s)
		}
	}
	return s
}

// export writes the gauges of the gateway, which docs/reference/metrics.md describes.
func (g *Gateway) export(m scrape.Metrics) {
	m.Prefix = "mortise_gateway_"
	s := g.state.Load()
	m.Add("streams", "Open streams of calls, including sockets.", s.Streams)
	m.Add("calls", "Calls in progress.", s.Calls)
	m.Add("outstanding_requests", "Accepted requests that have not completed, including waits.", s.Outstanding)
	m.Add("inflight_requests", "Requests in flight at a node.", s.InFlight)
	m.Add("throttled_calls_total", "Calls of clients that an overload has slowed down.", s.throttled)
	m.Add("nodes_connected", "Nodes whose stream is up.", s.Nodes)
	m.Add("nodes_relayed", "Nodes that this gateway reaches through another node.", g.cluster.Paths().Relayed)
	m.Add("shards", "Lock shards in the placement map.", s.shards)
	m.Add("shards_led", "Lock shards whose leader this gateway can reach.", s.led)
	m.Add("map_generation", "Generation of the placement map in use.", g.cluster.Generation())
	m.Add("path_changes_total", "Switches between the direct path to a node and relays.", g.cluster.Paths().Changes)
	m.Add("retired_key_tokens_total", "Session tokens accepted under a retired cluster key.", g.tokens.RetiredUses())
}
