package sim

import (
	"cmp"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/lifecycle"
)

// performance is the state with which a node compares its delay to those of its peers.
type performance struct {
	meter         lifecycle.DelayMeter
	comparison    lifecycle.Comparison
	lastTick, rtt Time
	reading       lifecycle.Reading
	slow          bool
	// state is what the node answers to probes, and view what its workers know of all nodes.
	state *nodev1.PeerState
	view  peertable.View
}

// CPU cost delays no tick or sync.
const cpuTime, cores = 0, 1

// publishState must be called on every tick.
func (n *node) publishState() {
	p := &n.performance
	p.state = &nodev1.PeerState{
		Node: uint64(n.id), Process: n.p.inc + 1, DiskStalled: n.disk.pendingFor() > diskStallThreshold,
		DelayUs: uint64(p.reading.High / us), Cores: cores,
	}
	for _, l := range n.loops {
		p.state.Impairment = max(p.state.Impairment, uint32(l.out.Impairment))
	}
	p.view = n.router.table.View(p.state)
}

// sampleDelay must be called on every tick.
func (n *node) sampleDelay(now Time) {
	w, p := n.w, &n.performance
	sample := lifecycle.Delay{
		Process: max(now-p.lastTick-eventloop.TickInterval, 0),
		Disk:    max(n.disk.extra, n.disk.pendingFor(), us), // extra is known without a sync, so the disk is never idle
		Network: p.rtt,
	}
	p.lastTick = now
	r, ok := p.meter.Observe(now, cpuTime, sample)
	if !ok {
		return
	}
	p.reading, p.rtt = r, 0
	peers := lifecycle.Peers(n.currentMap, uint64(n.id))
	for _, id := range peers {
		peer := n.router.node(id)
		if peer == nil || !peer.running() || w.net.isCut(peer.p.id, n.p.id) {
			continue
		}
		rtt := 2*w.cfg.Latency + w.net.addedLatency(n.p, peer.p) + w.net.addedLatency(peer.p, n.p)
		p.rtt = min(cmp.Or(p.rtt, rtt), rtt)
	}
	p.slow = p.comparison.Update(now, r, cores, lifecycle.Reports(&p.view, peers)).Impairs()
}
