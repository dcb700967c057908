package lifecycle

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// A node is slow if most of its peers serve much better. See docs/internals/handover.md.

const (
	// A delay is much worse than another if it exceeds slowFactor times that one by slowMargin.
	slowFactor, slowMargin = 3, 20 * time.Millisecond
	// A bad reading is retained for shortRetention, or for longRetention if the node has too few CPUs for its work.
	shortRetention, longRetention = 10 * time.Second, 30 * time.Minute
	// A retained reading stops counting once the peers have been no better for parityTime.
	parityTime = 30 * time.Second
)

// PeerReport is what a node tells the others about how well it serves.
type PeerReport struct {
	Delay time.Duration // Reading.High
	Cores float64       // the CPUs that its process may use
}

// Peers returns the nodes with which a node compares itself: the others of its region. Other regions may have other
// hardware, and are too far away for a small gain to justify a handover.
func Peers(m *placementv1.Map, self uint64) (ids []uint64) {
	region := placement.NodeByID(m, self).GetRegion()
	for _, n := range m.GetNodes() {
		if n.Id != self && n.Region == region {
			ids = append(ids, n.Id)
		}
	}
	return ids
}

// Reports returns the reports of those of the peers that have measured their delay.
func Reports(view *peertable.View, peers []uint64) (reports []PeerReport) {
	for _, id := range peers {
		if s := view.State(id); s.GetDelayUs() > 0 {
			reports = append(reports, PeerReport{Delay: time.Duration(s.DelayUs) * time.Microsecond, Cores: s.Cores})
		}
	}
	return reports
}

// Slowness is the evidence that a node is slow.
type Slowness struct {
	// Delay is the node's worst typical delay since it became slow. Most of its peers have at most PeerDelay, which
	// is 0 if the evidence is the length of the delay alone.
	Delay     Delay
	PeerDelay time.Duration
	// Resource accounts for Delay.
	Resource placementv1.SlowResource
	// RetainedFor is 0 while the current reading is bad. Otherwise it is the time for which the node remains slow.
	RetainedFor time.Duration
	// reportOnly is set if most peers would serve no better.
	reportOnly bool
}

// Impairs reports whether the node should hand over its shards. s may be nil.
func (s *Slowness) Impairs() bool { return s != nil && !s.reportOnly }

// resource returns the resource that accounts for the typical delay of a process that may use the given CPUs.
func (r Reading) resource(cores float64) placementv1.SlowResource {
	switch d := r.Typical; {
	case d.Paused(), r.Paused && r.UsedCores > 0.8*cores: // near its limit, the median period may have missed a pause
		return placementv1.SlowResource_SLOW_RESOURCE_PROCESS
	case d.Disk >= d.Network:
		return placementv1.SlowResource_SLOW_RESOURCE_DISK
	}
	return placementv1.SlowResource_SLOW_RESOURCE_NETWORK
}

// Comparison decides whether a node is slow. A node without leaders may serve well only because it has little work, so
// it is judged by its worst reading until that expires. The zero value is ready to use. It is not safe for concurrent
// use.
type Comparison struct {
	worst  Reading
	expiry time.Duration
	cores  float64
	// outperformedAt is when the peers were last much better, and peerDelay their delay at that time.
	outperformedAt, peerDelay time.Duration
}

// Update takes each new reading, the CPUs that the process may use, and the recent reports of the node's peers. It
// returns nil unless the node is slow.
func (c *Comparison) Update(now time.Duration, r Reading, cores float64, peers []PeerReport) *Slowness {
	if cores > c.cores { // earlier readings say nothing about a node that has been given more CPUs
		*c = Comparison{}
	}
	c.cores = cores
	retainedFor := c.expiry - now
	peerDelay, bad := outperformed(r, peers)
	if bad {
		c.retain(now, r)
		retainedFor = 0
	} else {
		peerDelay, bad = outperformed(c.worst, peers)
	}
	if bad {
		c.peerDelay, c.outperformedAt = peerDelay, now
	}
	switch {
	case now < c.expiry && now-c.outperformedAt < parityTime:
		return &Slowness{
			Delay: c.worst.Typical, PeerDelay: c.peerDelay, Resource: c.worst.resource(cores), RetainedFor: retainedFor,
		}
	case r.Typical.long() && len(peers) == 0: // voters in the same state are no better, and do not take over
		return &Slowness{Delay: r.Typical, Resource: r.resource(cores)}
	case r.Typical.long() && r.Typical.Paused(): // diagnosis would otherwise blame the network
		return &Slowness{Delay: r.Typical, Resource: r.resource(cores), reportOnly: true}
	}
	return nil
}

func (c *Comparison) retain(now time.Duration, r Reading) {
	retention := shortRetention
	if r.overloads(c.cores) { // the same work would make the node slow again
		retention = longRetention
	}
	if now >= c.expiry || r.Typical.Total() > c.worst.Typical.Total() {
		c.worst = r
	}
	c.expiry = max(c.expiry, now+retention)
}

// outperformed reports whether most peers serve much better than a node, and if so, a bound on their delays. A peer
// does not count if the node's work would overload it too.
func outperformed(r Reading, peers []PeerReport) (peerDelay time.Duration, ok bool) {
	var better []time.Duration
	for _, p := range peers {
		if r.Typical.Total() > slowFactor*p.Delay+slowMargin && !r.overloads(p.Cores) {
			better = append(better, p.Delay)
		}
	}
	if len(better) <= len(peers)/2 {
		return 0, false
	}
	slices.Sort(better)
	return better[len(peers)/2], true
}

// overloads reports whether the process pauses under work that takes more than half of the given CPUs.
func (r Reading) overloads(cores float64) bool { return r.Paused && r.UsedCores > cores/2 }
