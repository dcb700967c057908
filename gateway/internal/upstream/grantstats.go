package upstream

import (
	"strings"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement/locality"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// maxTrackedRequests is the size of the ring that holds the send times of acquires: a third of a second
	// at 100,000 requests/s. An acquire whose slot is reused before its response is not counted. It must be a
	// power of two.
	maxTrackedRequests = 1 << 15
	// reportInterval is the minimum time between two reports to a node.
	reportInterval = time.Second
	// maxReportPrefixes bounds the prefixes in one report. Further names are counted under their pin's
	// prefix.
	maxReportPrefixes = 256
)

// grantStats records the count and latency of acquires granted without queueing, per node and name prefix.
// Nodes forward them to the placement driver, which suggests pins. Only the loop uses it, after dispatching
// its output, to keep it off the latency path.
type grantStats struct {
	pins *locality.Pins
	// sent is a ring of recent acquires, indexed by the low bits of the request ID.
	sent  []sentAcquire
	nodes map[uint64]*nodeReport
	// seconds also receives every latency.
	seconds prometheus.Observer
}

// sentAcquire is an acquire that awaits its first response.
type sentAcquire struct {
	request *nodev1.Request // nil if the slot is free
	at      core.Time
}

// nodeReport accumulates the next report to one node.
type nodeReport struct {
	lastSent core.Time
	samples  []*nodev1.CallerSample
	byPrefix map[string]*nodev1.CallerSample // index of samples
}

func newGrantStats(seconds prometheus.Observer) *grantStats {
	return &grantStats{
		pins: locality.NewPins(nil), sent: make([]sentAcquire, maxTrackedRequests), nodes: map[uint64]*nodeReport{},
		seconds: seconds,
	}
}

// observe records the inputs and node requests of one loop iteration.
func (g *grantStats) observe(inputs []core.Input, sent []core.NodeSend, now core.Time) {
	for i := range inputs {
		switch in := &inputs[i]; in.Kind {
		case core.NodeFrame:
			g.onResponses(in.Node, in.Response.Responses, now)
		case core.MapUpdate:
			g.pins = locality.NewPins(in.Map.GetPins())
		case core.NodeDown:
			delete(g.nodes, in.Node)
		}
	}
	for i := range sent {
		for _, q := range sent[i].Requests {
			if a := q.GetAcquire(); a != nil && a.Token == 0 {
				g.sent[q.Id%maxTrackedRequests] = sentAcquire{q, now}
			}
		}
	}
}

func (g *grantStats) onResponses(node uint64, responses []*nodev1.Response, now core.Time) {
	n := g.nodes[node]
	if n == nil {
		n = &nodeReport{byPrefix: map[string]*nodev1.CallerSample{}}
		g.nodes[node] = n
	}
	for _, r := range responses {
		a := &g.sent[r.Id%maxTrackedRequests]
		if a.request == nil || a.request.Id != r.Id {
			continue
		}
		if r.GetAcquire().GetGranted() != nil {
			g.count(n, a.request.GetAcquire().GetName(), now-a.at)
		}
		a.request = nil // only the first response counts, which excludes grants after queueing
	}
}

func (g *grantStats) count(n *nodeReport, name string, latency time.Duration) {
	prefix := g.pins.Prefix(name)
	s := n.byPrefix[prefix]
	if s == nil && len(n.samples) >= maxReportPrefixes {
		prefix = g.pins.Of(name).GetPrefix()
		s = n.byPrefix[prefix]
	}
	if s == nil {
		s = &nodev1.CallerSample{Prefix: strings.Clone(prefix), LatencyBuckets: make([]uint64, locality.Buckets)}
		n.byPrefix[s.Prefix], n.samples = s, append(n.samples, s)
	}
	g.seconds.Observe(latency.Seconds())
	s.LatencyBuckets[locality.BucketOf(latency)]++
	s.LatencySumUs += uint64(latency / time.Microsecond)
}

// takeReport returns and resets a node's samples, or returns nil if no report is due.
func (g *grantStats) takeReport(node uint64, now core.Time) []*nodev1.CallerSample {
	n := g.nodes[node]
	if n == nil || len(n.samples) == 0 || now-n.lastSent < reportInterval {
		return nil
	}
	samples := n.samples
	for _, s := range samples {
		s.LatencyBuckets = locality.Trim(s.LatencyBuckets)
	}
	n.lastSent, n.samples = now, nil
	clear(n.byPrefix)
	return samples
}
