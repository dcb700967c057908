package gateway

import (
	"strings"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/locality"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

const (
	// acquiresKept is over how many requests to nodes a gateway remembers when it sent an
	// acquire: at 100,000 requests/s those of a third of a second. What is answered later
	// is not counted. A power of two.
	acquiresKept = 1 << 15
	// grantsEvery is the time between two reports to a node.
	grantsEvery = time.Second
	// grantPrefixes bounds the prefixes in one report; beyond it names are counted under
	// their pins.
	grantPrefixes = 256
)

// grants counts the acquires that each node granted at once, by the prefix of the name
// and by what they took. It is the loop's own, which counts when everything else is on
// its way, so that no acquire waits for it.
type grants struct {
	pins *locality.Pins
	// asked has the last acquires, at the lower bits of their request's id.
	asked []asked
	nodes map[uint64]*granted
}

// asked is an acquire that was sent and not answered yet.
type asked struct {
	request *nodev1.Request // nil: none
	at      core.Time
}

// granted is what a node is to be told.
type granted struct {
	told    core.Time
	samples []*nodev1.CallerSample
	at      map[string]*nodev1.CallerSample // by prefix
}

func newGrants() *grants {
	return &grants{pins: locality.NewPins(nil), asked: make([]asked, acquiresKept), nodes: map[uint64]*granted{}}
}

// follow takes in what the loop heard and sent in a pass that began at time now.
func (g *grants) follow(heard []core.Input, sent []core.NodeSend, now core.Time) {
	for i := range heard {
		switch in := &heard[i]; in.Kind {
		case core.NodeFrame:
			g.answered(in.Node, in.Response.Responses, now)
		case core.MapUpdate:
			g.pins = locality.NewPins(in.Map.GetPins())
		case core.NodeDown:
			delete(g.nodes, in.Node)
		}
	}
	for i := range sent {
		for _, q := range sent[i].Requests {
			if _, ok := q.Op.(*nodev1.Request_Acquire); ok {
				g.asked[q.Id%acquiresKept] = asked{q, now}
			}
		}
	}
}

func (g *grants) answered(node uint64, responses []*nodev1.Response, now core.Time) {
	n := g.nodes[node]
	if n == nil {
		n = &granted{at: map[string]*nodev1.CallerSample{}}
		g.nodes[node] = n
	}
	for _, r := range responses {
		a := &g.asked[r.Id%acquiresKept]
		if a.request == nil || a.request.Id != r.Id {
			continue
		}
		if r.GetAcquire().GetGranted() != nil {
			g.count(n, a.request.GetAcquire().GetName(), now-a.at)
		}
		a.request = nil // one that waits first is not granted at once
	}
}

func (g *grants) count(n *granted, name string, took time.Duration) {
	prefix := g.pins.Prefix(name)
	s := n.at[prefix]
	if s == nil && len(n.samples) >= grantPrefixes {
		prefix = g.pins.Of(name).GetPrefix()
		s = n.at[prefix]
	}
	if s == nil {
		s = &nodev1.CallerSample{Prefix: strings.Clone(prefix), LatencyBuckets: make([]uint64, locality.Buckets)}
		n.at[s.Prefix], n.samples = s, append(n.samples, s)
	}
	s.Acquires++
	s.LatencyBuckets[locality.BucketOf(took)]++
	s.LatencySumUs += uint64(took / time.Microsecond)
}

// due returns what a node is to be told with the frame that goes to it at time now.
func (g *grants) due(node uint64, now core.Time) []*nodev1.CallerSample {
	n := g.nodes[node]
	if n == nil || len(n.samples) == 0 || now-n.told < grantsEvery {
		return nil
	}
	samples := n.samples
	for _, s := range samples {
		s.LatencyBuckets = locality.Trim(s.LatencyBuckets)
	}
	n.told, n.samples = now, nil
	clear(n.at)
	return samples
}
