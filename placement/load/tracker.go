package load

import (
	"math"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement/locality"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Node is what is known of a node.
type Node struct {
	// Heard is when its newest report came, by the driver's clock; Ever is false if
	// none has come yet.
	Heard time.Duration
	Ever  bool
	// Since is when it was first heard after it started, or after it was silent for
	// Absence. Trust is how long it should stay from then on before it gets work
	// again: twice as long each time that it did not stay for long.
	Since, Trust time.Duration
	// MapGeneration and NotReady are of that report.
	MapGeneration uint64
	NotReady      string
	// Fast and Slow are the rates of all that it does.
	Fast, Slow Rates
	// OverloadedUntil is OverloadCooldown after the latest report of overload, or 0.
	OverloadedUntil time.Duration
}

// Shard is what is known of a shard.
type Shard struct {
	// Leader is 0 if no node says that it leads; Heard is when the last one did.
	Leader uint64
	Term   uint64
	Heard  time.Duration
	// Fast, Slow and Long are averages over the time scales of those names; Seen is the
	// time on which they rest.
	Fast, Slow, Long Rates
	Seen             time.Duration
	// Unfit, Unsettled, OverBelow, Holds and Busy are of the leader's newest report.
	Unfit     []uint64
	Unsettled bool
	OverBelow uint64
	Holds     uint64
	Busy
}

// Absence is how long a node must be silent to count as away.
const Absence = 5 * time.Second

// OverloadCooldown is how long a node counts as overloaded after reporting it. Rejected clients back off, so one
// report without rejections does not show that the overload has ended.
const OverloadCooldown = 30 * time.Second

// MinTrust and MaxTrust bound Node.Trust. A node that stayed for ten times as long
// as it should is trusted like a new one.
const (
	MinTrust = time.Minute
	MaxTrust = time.Hour
)

// Tracker gathers reports. Reading it changes nothing; it is not safe for
// concurrent use. Make it with NewTracker.
type Tracker struct {
	since  time.Duration
	added  uint64 // reports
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
	// Of the newest report.
	callers   locality.Report
	distances map[string]time.Duration
}

type shard struct {
	Shard
	averages averages
	// last is what the next report is compared with, if it is of the same term and
	// process and follows the report of that clock.
	last      Counters
	histogram []uint64
	process   uint64
	clock     time.Duration
	spread    [Buckets]float64
	// report is which one spoke of it last.
	report uint64
}

// NewTracker begins with an empty picture at time now.
func NewTracker(now time.Duration) *Tracker {
	return &Tracker{since: now, nodes: make(map[uint64]*node), shards: make(map[uint32]*shard)}
}

// Since is when the tracker began to listen.
func (t *Tracker) Since() time.Duration { return t.since }

// Node returns what is known of a node; all is unset if nothing is.
func (t *Tracker) Node(id uint64) Node {
	if n := t.nodes[id]; n != nil {
		return n.Node
	}
	return Node{}
}

// Shard returns what is known of a shard; all is unset if nothing is.
func (t *Tracker) Shard(id uint32) Shard {
	if s := t.shards[id]; s != nil {
		return s.Shard
	}
	return Shard{}
}

// Histogram returns acquires/s by part of the shard's hash range, averaged over
// the slow scale.
func (t *Tracker) Histogram(id uint32) [Buckets]float64 {
	if s := t.shards[id]; s != nil {
		return s.spread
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

// Add takes in a report that came at time now. An older report of the same process
// than the last is ignored.
func (t *Tracker) Add(now time.Duration, r Report) {
	n := t.nodes[r.Node]
	if n == nil {
		n = &node{}
		t.nodes[r.Node] = n
	}
	same := n.Ever && n.process == r.Process
	if same && r.Clock <= n.clock {
		return
	}
	if same {
		if rates, ok := ratesBetween(n.total, r.Total, r.Clock-n.clock); ok {
			n.averages.add(rates, r.Clock-n.clock)
			n.Fast, n.Slow = n.averages.fast.value(), n.averages.slow.value()
		}
	}
	if !same || now-n.Heard >= Absence {
		if n.Ever && n.Heard-n.Since < 10*n.Trust {
			n.Trust = min(2*n.Trust, MaxTrust)
		} else {
			n.Trust = MinTrust
		}
		n.Since = now
	}
	n.Heard, n.Ever, n.MapGeneration, n.NotReady = now, true, r.MapGeneration, r.NotReady
	n.process, n.clock, n.total = r.Process, r.Clock, r.Total
	n.callers, n.distances = r.Callers, r.Distances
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
		// What it led and does not report any more has no leader until one reports.
		if s := t.shards[id]; s != nil && s.Leader == r.Node && s.report != t.added {
			s.Leader = 0
		}
	}
}

// addShard says whether the node leads the shard by all that is known.
func (t *Tracker) addShard(now time.Duration, r *Report, sr *ShardReport) bool {
	s := t.shards[sr.Shard]
	if s == nil {
		s = &shard{}
		t.shards[sr.Shard] = s
	}
	if sr.Term < s.Term {
		return false // it was deposed and does not know it yet
	}
	interval := r.Clock - s.clock
	if s.Leader == r.Node && s.Term == sr.Term && s.process == r.Process {
		if rates, ok := ratesBetween(s.last, sr.Counters, interval); ok {
			s.averages.add(rates, interval)
			s.Fast, s.Slow, s.Long, s.Seen = s.averages.fast.value(), s.averages.slow.value(), s.averages.long.value(), s.averages.seen
			s.addHistogram(sr.Histogram, interval)
		}
	}
	s.Leader, s.Term, s.Heard = r.Node, sr.Term, now
	s.Unfit, s.Unsettled, s.OverBelow, s.Holds, s.Busy = sr.Unfit, sr.Unsettled, sr.OverBelow, sr.Holds, sr.Busy
	s.last, s.histogram, s.process, s.clock = sr.Counters, sr.Histogram, r.Process, r.Clock
	s.report = t.added
	return true
}

func (s *shard) addHistogram(h []uint64, interval time.Duration) {
	keep := math.Exp(-float64(interval) / float64(Slow))
	for i := range s.spread {
		rate := 0.0
		if len(h) == Buckets && len(s.histogram) == Buckets && h[i] >= s.histogram[i] {
			rate = float64(h[i]-s.histogram[i]) / interval.Seconds()
		}
		s.spread[i] = s.spread[i]*keep + rate*(1-keep)
	}
}

// Callers says who asks for names from where, by the nodes of the map that were heard
// lately, and how far apart regions are.
func (t *Tracker) Callers(now time.Duration, m *placementv1.Map) ([]locality.Traffic, locality.Distances) {
	var sources []locality.Source
	distances := make(locality.Distances)
	for _, x := range m.GetNodes() {
		n := t.nodes[x.Id]
		if n == nil || now-n.Heard >= Absence {
			continue
		}
		sources = append(sources, locality.Source{Region: x.Region, Report: n.callers})
		for region, trip := range n.distances {
			distances.Add(region, x.Region, trip)
		}
	}
	return locality.Gather(sources), distances
}

// Silent says for how long nothing was heard from a node: since the tracker began,
// if it never reported.
func (t *Tracker) Silent(id uint64, now time.Duration) time.Duration {
	if n := t.nodes[id]; n != nil {
		return now - n.Heard
	}
	return now - t.since
}

// Fit says whether the node's replica could take over the shard, by the word of
// the shard's leader.
func (s *Shard) Fit(node uint64) bool { return !slices.Contains(s.Unfit, node) }
