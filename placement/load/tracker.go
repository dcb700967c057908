package load

import (
	"math"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement/locality"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Node is the tracked state of a node.
type Node struct {
	// LastReport is when the tracker received the node's latest report. It is valid only if Reported is true.
	LastReport time.Duration
	Reported   bool
	// Since is the time of the first report after the node's latest restart or outage. Probation is how long
	// it must stay up from then on to take part in balancing; it doubles each time the node flaps.
	Since, Probation time.Duration
	// MapGeneration and NotReady come from the latest report.
	MapGeneration uint64
	NotReady      string
	// Fast and Slow are moving averages of the node's total load.
	Fast, Slow Rates
	// OverloadedUntil is when the node stops counting as overloaded, or 0 if it has never reported overload.
	OverloadedUntil time.Duration
}

// Shard is the tracked state of a shard.
type Shard struct {
	// Leader is the leader's node, or 0 if no node reports leading the shard.
	Leader uint64
	Term   uint64
	// LastReport is when the tracker last received a report from the shard's leader.
	LastReport time.Duration
	// Fast, Slow and Long are moving averages of the load, with the time constants of the same names.
	Fast, Slow, Long Rates
	// Seen is the total duration of the samples in the averages.
	Seen time.Duration
	// The remaining fields come from the leader's latest ShardReport.
	Ineligible        []uint64
	PendingConfChange bool
	CompletedBelow    uint64
	Holds             uint64
	Busy
}

// HeartbeatTimeout is the time without a report after which a node counts as down.
const HeartbeatTimeout = 5 * time.Second

// OverloadCooldown is how long a node counts as overloaded after reporting it. Rejected clients back off, so one
// report without rejections does not show that the overload has ended.
const OverloadCooldown = 30 * time.Second

// MinProbation and MaxProbation bound Node.Probation. It is reset to the minimum if the node stayed up for
// ten times its probation.
const (
	MinProbation = time.Minute
	MaxProbation = time.Hour
)

// Tracker aggregates reports. Create it with NewTracker. It is not safe for concurrent use.
type Tracker struct {
	since  time.Duration
	added  uint64 // number of reports accepted
	nodes  map[uint64]*node
	shards map[uint32]*shard
}

type node struct {
	Node
	process  uint64
	clock    time.Duration
	total    Counters
	averages averages
	leads    []uint32
	// callers and rtts come from the latest report.
	callers locality.Report
	rtts    map[string]time.Duration
}

type shard struct {
	Shard
	averages averages
	// last and histogram hold the previous report's counters. Rates are computed against them if the next
	// report comes from the same term and process.
	last        Counters
	histogram   []uint64
	process     uint64
	clock       time.Duration
	bucketRates [Buckets]float64
	// report is the sequence number of the latest report that listed the shard.
	report uint64
}

// NewTracker returns an empty tracker that starts at now.
func NewTracker(now time.Duration) *Tracker {
	return &Tracker{since: now, nodes: make(map[uint64]*node), shards: make(map[uint32]*shard)}
}

// Since returns the tracker's start time.
func (t *Tracker) Since() time.Duration { return t.since }

// Node returns a node's state, or the zero value if it has not reported.
func (t *Tracker) Node(id uint64) Node {
	if n := t.nodes[id]; n != nil {
		return n.Node
	}
	return Node{}
}

// Shard returns a shard's state, or the zero value if no leader has reported it.
func (t *Tracker) Shard(id uint32) Shard {
	if s := t.shards[id]; s != nil {
		return s.Shard
	}
	return Shard{}
}

// Histogram returns the shard's acquires/s by hash bucket, averaged with the Slow time constant.
func (t *Tracker) Histogram(id uint32) [Buckets]float64 {
	if s := t.shards[id]; s != nil {
		return s.bucketRates
	}
	return [Buckets]float64{}
}

// Forget drops the nodes and shards that are not in the map.
func (t *Tracker) Forget(m *placementv1.Map) {
	nodes, shards := make(map[uint64]bool, len(m.GetNodes())), make(map[uint32]bool, len(m.GetShards()))
	for _, n := range m.GetNodes() {
		nodes[n.Id] = true
	}
	for _, s := range m.GetShards() {
		shards[s.Id] = true
	}
	for id := range t.nodes {
		if !nodes[id] {
			delete(t.nodes, id)
		}
	}
	for id, s := range t.shards {
		if !shards[id] {
			delete(t.shards, id)
		} else if !nodes[s.Leader] {
			s.Leader = 0
		}
	}
}

// Add records a report received at now. Duplicate and out-of-order reports from one process are ignored.
func (t *Tracker) Add(now time.Duration, r Report) {
	n := t.nodes[r.Node]
	if n == nil {
		n = &node{}
		t.nodes[r.Node] = n
	}
	same := n.Reported && n.process == r.Process
	if same && r.Clock <= n.clock {
		return
	}
	if same {
		if rates, ok := ratesBetween(n.total, r.Total, r.Clock-n.clock); ok {
			n.averages.add(rates, r.Clock-n.clock)
			n.Fast, n.Slow = n.averages.fast.value(), n.averages.slow.value()
		}
	}
	if !same || now-n.LastReport >= HeartbeatTimeout {
		if n.Reported && n.LastReport-n.Since < 10*n.Probation {
			n.Probation = min(2*n.Probation, MaxProbation)
		} else {
			n.Probation = MinProbation
		}
		n.Since = now
	}
	n.LastReport, n.Reported, n.MapGeneration, n.NotReady = now, true, r.MapGeneration, r.NotReady
	n.process, n.clock, n.total = r.Process, r.Clock, r.Total
	n.callers, n.rtts = r.Callers, r.RTTs
	if r.Overloaded {
		n.OverloadedUntil = now + OverloadCooldown
	}

	t.added++
	led := n.leads
	n.leads = make([]uint32, 0, len(r.Leads))
	for i := range r.Leads {
		if t.addShard(now, &r, &r.Leads[i]) {
			n.leads = append(n.leads, r.Leads[i].Shard)
		}
	}
	for _, id := range led {
		// A shard that its leader stops reporting is leaderless until another node reports it.
		if s := t.shards[id]; s != nil && s.Leader == r.Node && s.report != t.added {
			s.Leader = 0
		}
	}
}

// addShard records a shard report, or returns false if its term is stale.
func (t *Tracker) addShard(now time.Duration, r *Report, sr *ShardReport) bool {
	s := t.shards[sr.Shard]
	if s == nil {
		s = &shard{}
		t.shards[sr.Shard] = s
	}
	if sr.Term < s.Term {
		return false // a deposed leader
	}
	interval := r.Clock - s.clock
	if s.Leader == r.Node && s.Term == sr.Term && s.process == r.Process {
		if rates, ok := ratesBetween(s.last, sr.Counters, interval); ok {
			s.averages.add(rates, interval)
			s.Fast, s.Slow, s.Long = s.averages.fast.value(), s.averages.slow.value(), s.averages.long.value()
			s.Seen = s.averages.seen
			s.addHistogram(sr.Histogram, interval)
		}
	}
	s.Leader, s.Term, s.LastReport = r.Node, sr.Term, now
	s.Ineligible, s.PendingConfChange, s.CompletedBelow = sr.Ineligible, sr.PendingConfChange, sr.CompletedBelow
	s.Holds, s.Busy = sr.Holds, sr.Busy
	s.last, s.histogram, s.process, s.clock = sr.Counters, sr.Histogram, r.Process, r.Clock
	s.report = t.added
	return true
}

func (s *shard) addHistogram(h []uint64, interval time.Duration) {
	keep := math.Exp(-float64(interval) / float64(Slow))
	for i := range s.bucketRates {
		rate := 0.0
		if len(h) == Buckets && len(s.histogram) == Buckets && h[i] >= s.histogram[i] {
			rate = float64(h[i]-s.histogram[i]) / interval.Seconds()
		}
		s.bucketRates[i] = s.bucketRates[i]*keep + rate*(1-keep)
	}
}

// Callers returns the acquire traffic by prefix and region and the RTTs between regions, as reported by the
// nodes of m that are up.
func (t *Tracker) Callers(now time.Duration, m *placementv1.Map) ([]locality.Traffic, locality.RTTs) {
	var sources []locality.Source
	rtts := make(locality.RTTs)
	for _, x := range m.GetNodes() {
		n := t.nodes[x.Id]
		if n == nil || now-n.LastReport >= HeartbeatTimeout {
			continue
		}
		sources = append(sources, locality.Source{Region: x.Region, Report: n.callers})
		for region, rtt := range n.rtts {
			rtts.Add(region, x.Region, rtt)
		}
	}
	return locality.Gather(sources), rtts
}

// HeartbeatAge returns the time since the node's latest report, or since the tracker started if there was none.
func (t *Tracker) HeartbeatAge(id uint64, now time.Duration) time.Duration {
	if n := t.nodes[id]; n != nil {
		return now - n.LastReport
	}
	return now - t.since
}

// Eligible reports whether the shard's leader considers the node's replica eligible for leadership.
func (s *Shard) Eligible(node uint64) bool { return !slices.Contains(s.Ineligible, node) }
