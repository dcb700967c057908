package gateway

import (
	"strings"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
)

// sampleResources is like core.Core.SampleResources, but includes the queues around the core. It waits for the loop,
// and returns nil if the gateway is stopping.
func (g *Gateway) sampleResources() (samples []share.Sample) {
	reply := make(chan []share.Sample, 1)
	select {
	case g.loop.sample <- reply:
		samples = <-reply
	case <-g.ctx.Done():
		return nil
	}
	name := func(account string) string { return strings.TrimSuffix(account, renewalsSuffix) }
	g.loop.mu.Lock()
	samples = append(samples, g.loop.bytes.Sample("gateway_inbox", name))
	g.loop.mu.Unlock()
	g.clients.backlogs.Lock()
	samples = append(samples, g.clients.backlogs.Sample("gateway_unread_replies", name))
	g.clients.backlogs.Unlock()
	g.nodeMu.Lock()
	defer g.nodeMu.Unlock()
	for _, nc := range g.nodes {
		nc.out.mu.Lock()
		samples = append(samples, nc.out.requests.bytes.Sample("gateway_node_outbox", name),
			nc.out.renew.bytes.Sample("gateway_node_outbox", name))
		nc.out.mu.Unlock()
	}
	return samples
}
