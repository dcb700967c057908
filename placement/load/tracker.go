package load

import (
	"maps"
	"math"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/locality"
)

// Node is the tracked state of a node.
type Node struct {
	// Report is the node's latest report, or nil. LastReport is when the tracker received it.
	Report     *nodev1.LoadResponse
	LastReport time.Duration
	// Since is the time of the first report after the node's latest restart, outage, exclusion or resignation.
	// Probation is how long it must stay up from then on to take part in balancing; it doubles each time the node
	// flaps.
	Since, Probation time.Duration
	// RestartedAt is the time of the first report after the latest restart, or 0 if the tracker has seen none.
	RestartedAt time.Duration
	// Fast, Slow and Long are moving averages of the node's total load.
	Fast, Slow, Long Rates
	// PeakUtilization is the highest Fast.Utilization with which the node has led in the recent past, which lasts from
	// half of PeakWindow to all of it.
	PeakUtilization float64
	// OverloadedUntil is when the node stops counting as overloaded, or 0 if it has never reported overload.
	OverloadedUntil time.Duration
}

// Shard is the tracked state of a shard.
type Shard struct {
	// Leader is the leader's node, or 0 if no node reports leading the shard.
	Leader uint64
	// Report is the latest report of a leader of the shard, or nil. LastReport is when the tracker received it.
	Report     *nodev1.ShardLoadReport
	LastReport time.Duration
	// Fast, Slow and Long are moving averages of the load, with the time constants of the same names.
	Fast, Slow, Long Rates
	// Seen is the total duration of the samples in the averages.
	Seen time.Duration
}

// ReportTimeout is the time without a report after which a node counts as down.
const ReportTimeout = 5 * time.Second

// OverloadCooldown is how long a node counts as overloaded after reporting it. Rejected clients back off, so one
// report without rejections does not show that the overload has ended.
const OverloadCooldown = 30 * time.Second

// MinProbation and MaxProbation bound Node.Probation. It is reset to the minimum if the node stayed up for
// ten times its probation.
const (
	MinProbation = time.Minute
	MaxProbation = time.Hour
)

// A node is in a crash loop from its LoopRestarts-th restart in a row, until one process has run for StableRun.
const LoopRestarts, StableRun = 3, 30 * time.Second

// Tracker aggregates reports. Create it with NewTracker. It is not safe for concurrent use.
type Tracker struct {
	since   time.Duration
	nodes   map[uint64]*node
	shards  map[uint32]*shard
	awaited map[uint64]bool
	// expected has the time since when each node has been asked for reports.
	expected map[uint64]time.Duration
}

type node struct {
	Node
	averages averages
	peak     peak
	// restarts counts the restarts since stableAt, the last report of a stable process.
	restarts int
	stableAt time.Duration
}

type shard struct {
	Shard
	// source is the node's report that contains Report. Rates are computed against it if the next report comes from
	// the same term and process.
	source      *nodev1.LoadResponse
	averages    averages
	bucketRates [Buckets]float64
}

// NewTracker returns an empty tracker that starts at now.
func NewTracker(now time.Duration) *Tracker {
	return &Tracker{
		since: now, nodes: make(map[uint64]*node), shards: make(map[uint32]*shard), awaited: make(map[uint64]bool),
		expected: make(map[uint64]time.Duration),
	}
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

// Expect notes that the nodes of m are asked for reports from now on, so that one that has just joined does not count
// as down since the tracker's start.
func (t *Tracker) Expect(now time.Duration, m *placementv1.Map) {
	if len(t.expected) == 0 {
		now = t.since
	}
	for _, n := range m.Nodes {
		if _, known := t.expected[n.Id]; !known {
			t.expected[n.Id] = now
		}
	}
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
	maps.DeleteFunc(t.awaited, func(id uint64, _ bool) bool { return !nodes[id] })
	maps.DeleteFunc(t.expected, func(id uint64, _ time.Duration) bool { return !nodes[id] })
	for id, s := range t.shards {
		if !shards[id] {
			delete(t.shards, id)
		} else if !nodes[s.Leader] {
			s.Leader = 0
		}
	}
}

// Add records a report received at now, which must not be modified afterwards. Duplicate and out-of-order reports from
// one process are ignored.
func (t *Tracker) Add(now time.Duration, r *nodev1.LoadResponse) {
	n := t.nodes[r.Node]
	if n == nil {
		n = &node{}
		t.nodes[r.Node] = n
	}
	last := n.Report
	same := last != nil && last.Process == r.Process
	if same && r.ClockUs <= last.ClockUs {
		return
	}
	var used usage
	if same {
		used = usageBetween(last, r)
		if rates, ok := ratesBetween(last.Total, r.Total, elapsed(last, r)); ok {
			rates.CPU, rates.Worker, rates.Utilization = used.cpu, used.busiestWorker(), used.utilization()
			n.averages.add(rates, elapsed(last, r))
			n.Fast, n.Slow, n.Long = n.averages.values()
			var leading float64
			if len(r.LedShards) > 0 && n.averages.seen >= Fast { // until then, the average can be a single sample
				leading = n.Fast.Utilization
			}
			n.PeakUtilization = n.peak.add(leading, elapsed(last, r))
		}
	}
	if last != nil && !same {
		n.restarts, n.RestartedAt = n.restarts+1, now
	} else if n.restarts == 0 || now-n.RestartedAt >= StableRun {
		n.restarts, n.stableAt = 0, now
	}
	unfit := same && r.UnfitTicks > last.UnfitTicks
	// A node that is unfit to lead during its probation only starts it again, so that one episode doubles it once.
	if !same || now-n.LastReport >= ReportTimeout || unfit && now-n.Since >= n.Probation {
		if last != nil && n.LastReport-n.Since < 10*n.Probation {
			n.Probation = min(2*n.Probation, MaxProbation)
		} else {
			n.Probation = MinProbation
		}
		n.Since = now
	} else if unfit {
		n.Since = now
	}
	n.Report, n.LastReport = r, now
	delete(t.awaited, r.Node)
	for _, id := range r.AwaitedNodes {
		t.awaited[id] = true
	}
	if r.Overloaded {
		n.OverloadedUntil = now + OverloadCooldown
	}
	samples := make([]sample, 0, len(r.LedShards))
	for _, sr := range r.LedShards {
		if x, ok := t.addShard(now, r, sr); ok {
			samples = append(samples, x)
		}
	}
	used.divide(samples)
	for _, x := range samples {
		s := x.shard
		s.averages.add(x.Rates, x.interval)
		s.Fast, s.Slow, s.Long = s.averages.values()
		s.Seen = s.averages.seen
	}
	for _, sr := range last.GetLedShards() {
		// A shard that its leader stops reporting is leaderless until another node reports it.
		if s := t.shards[sr.Shard]; s != nil && s.source == last {
			s.Leader = 0
		}
	}
}

// elapsed returns the time between two reports of one process. It uses that process's clock, so that network delay
// cannot distort rates.
func elapsed(from, to *nodev1.LoadResponse) time.Duration {
	return time.Duration(to.ClockUs-from.ClockUs) * time.Microsecond
}

// addShard records a shard report that r contains, unless its term is stale. It returns the load since the previous
// report of the same leader, if there was one.
func (t *Tracker) addShard(now time.Duration, r *nodev1.LoadResponse, sr *nodev1.ShardLoadReport) (x sample, ok bool) {
	s := t.shards[sr.Shard]
	if s == nil {
		s = &shard{}
		t.shards[sr.Shard] = s
	}
	if sr.Term < s.Report.GetTerm() {
		return x, false // a deposed leader
	}
	if s.Report != nil && s.Leader == r.Node && s.Report.Term == sr.Term && s.source.Process == r.Process {
		x.shard, x.interval = s, elapsed(s.source, r)
		x.Rates, ok = ratesBetween(s.Report.Counters, sr.Counters, x.interval)
		if ok {
			s.addHistogram(s.Report.Histogram, sr.Histogram, x.interval)
		}
	}
	s.Leader, s.Report, s.LastReport, s.source = r.Node, sr, now, r
	return x, ok
}

func (s *shard) addHistogram(old, h []uint64, interval time.Duration) {
	keep := math.Exp(-float64(interval) / float64(Slow))
	for i := range s.bucketRates {
		rate := 0.0
		if len(h) == Buckets && len(old) == Buckets && h[i] >= old[i] {
			rate = float64(h[i]-old[i]) / interval.Seconds()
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
		if n == nil || now-n.LastReport >= ReportTimeout {
			continue
		}
		sources = append(sources, locality.Source{Region: x.Region, Report: n.Report})
		for _, r := range n.Report.Rtts {
			rtts.Add(r.Region, x.Region, time.Duration(r.RttUs)*time.Microsecond)
		}
	}
	return locality.Gather(sources), rtts
}

// Up reports whether the node has reported within ReportTimeout.
func (t *Tracker) Up(id uint64, now time.Duration) bool {
	return t.nodes[id] != nil && t.ReportAge(id, now) < ReportTimeout
}

// Awaited reports whether a stopping node has waited for the node since its latest report. That outlasts the wait, so
// that a repair that has begun also finishes.
func (t *Tracker) Awaited(id uint64) bool { return t.awaited[id] }

// ReportAge returns the time since the node's latest report, or since the tracker has expected its first.
func (t *Tracker) ReportAge(id uint64, now time.Duration) time.Duration {
	if n := t.nodes[id]; n != nil {
		return now - n.LastReport
	}
	return now - max(t.since, t.expected[id])
}

// Downtime is like ReportAge, but a node in a crash loop counts as down since the start of the loop.
func (t *Tracker) Downtime(id uint64, now time.Duration) time.Duration {
	if n := t.nodes[id]; n != nil && n.restarts >= LoopRestarts {
		return now - n.stableAt
	}
	return t.ReportAge(id, now)
}

// Eligible reports whether the shard's leader considers the node's replica eligible for leadership.
func (s *Shard) Eligible(node uint64) bool {
	return !slices.Contains(s.Report.GetIneligibleNodes(), node)
}
