package worker

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
	"github.com/mortise-lock/mortise/shard"
)

// Names that are counted per shard led, over what time, and how many are told.
const (
	namesCounted = 64
	namesTold    = 32
	namesWindow  = time.Minute
)

// tally counts what a shard does while this replica leads it, for whoever places
// shards on nodes. Nothing here depends on it.
type tally struct {
	load.Counters
	// first and last are the hash range that histogram divides, nil until
	// something was asked for.
	first, last uint64
	histogram   []uint64
	names       *sketch.Window
}

// countName counts an acquire, also one that its name's budget rejects: what a name
// is asked for is what it would take in a shard of its own.
func (r *replica) countName(name string) {
	t := &r.tally
	if t.histogram == nil {
		t.first, t.last = rangeOf(r.m.Selectors())
		t.histogram = make([]uint64, load.Buckets)
		t.names = sketch.NewWindow(namesWindow, namesCounted, time.Duration(r.w.now))
	}
	t.names.Add(time.Duration(r.w.now), name, 1)
}

// countAcquire counts an acquire that was admitted, after countName.
func (r *replica) countAcquire(name string) {
	t := &r.tally
	t.Acquires++
	r.w.counters.Acquires++
	if h := shard.HashName(name); h >= t.first && h <= t.last {
		t.histogram[load.BucketOf(t.first, t.last, h)]++
	}
}

// rangeOf is the smallest range that holds the hashes of all names owned.
func rangeOf(owned []shard.Selector) (first, last uint64) {
	for i, s := range owned {
		if i == 0 || s.HashFirst < first {
			first = s.HashFirst
		}
		last = max(last, s.HashLast)
	}
	return first, last
}

// AddLoad adds this worker's share to a node's load report and starts a new overload interval. Call it only between
// steps.
func (w *Worker) AddLoad(r *load.Report) {
	c := w.Counters()
	r.Leads = append(r.Leads, w.Loads()...)
	r.Total.Commands += c.AppliedCommands
	r.Total.Acquires += c.Acquires
	r.Total.Waits += c.Waits
	r.Total.Bytes += c.AppliedBytes
	// A per-name budget enforces fairness and says nothing about the node's capacity.
	rejected := c.Rejected - c.NameRejected
	r.Overloaded = r.Overloaded || w.gatewayShed || rejected > w.reportedRejections
	w.reportedRejections, w.gatewayShed = rejected, false
}

// Loads reports on every shard that is led here, in order. Between steps only.
func (w *Worker) Loads() []load.ShardReport {
	var out []load.ShardReport
	for _, r := range w.replicas {
		if r.leading && r.ready {
			out = append(out, r.loadReport())
		}
	}
	return out
}

func (r *replica) loadReport() load.ShardReport {
	t := &r.tally
	s := load.ShardReport{Shard: uint32(r.shard), Term: r.term, Counters: t.Counters, Unsettled: r.membersMoving() || !r.asListed()}
	for _, m := range r.members() {
		if m.Voter && (!m.Active || !m.Replicating || m.Lag > promoteLag) {
			s.Unfit = append(s.Unfit, uint64(m.Node))
		}
	}
	if r.m != nil {
		s.OverBelow, s.Holds = r.m.OverBelow(), uint64(r.m.Stats().Holds)
	}
	if t.histogram == nil {
		return s
	}
	if first, last := rangeOf(r.m.Selectors()); first != t.first || last != t.last {
		t.first, t.last = first, last // what it owns has changed: counted anew
		clear(t.histogram)
	}
	s.Histogram = slices.Clone(t.histogram)
	now := time.Duration(r.w.now)
	recent := t.names.Recent(now)
	if s.Busiest = recent.Top(namesTold); len(s.Busiest) > 0 {
		s.Window, s.Counted = t.names.Covers(now), recent.Total()
	}
	return s
}

// asListed: the group's members are those that the map lists.
func (r *replica) asListed() bool {
	c := r.log.conf
	if len(r.peers) != len(c.Voters)+len(c.Learners) {
		return false
	}
	for _, p := range r.peers {
		if p.Learner != slices.Contains(c.Learners, p.Replica) || p.Learner == slices.Contains(c.Voters, p.Replica) {
			return false
		}
	}
	return true
}
