package worker

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
	"github.com/mortise-lock/mortise/shard"
)

// A leader counts the acquires of its busiest lock names over a sliding time window. It tracks more names than it
// reports to the placement driver.
const (
	trackedNames  = 64
	reportedNames = 32
	namesWindow   = time.Minute
)

// loadStats measures a shard's load during one term, for the placement driver.
type loadStats struct {
	load.Counters
	// histogram counts acquires over the hash range [first, last]. It is nil until the first acquire.
	first, last uint64
	histogram   []uint64
	names       *sketch.Window
	details     nameDetails
}

// recordAttempt counts an acquire before rate limiting, which shows the load that the name would cause in a
// shard of its own.
func (t *loadStats) recordAttempt(now Time, m *shard.Machine, name string) {
	if t.histogram == nil {
		t.first, t.last = hashRange(m.Selectors())
		t.histogram = make([]uint64, load.Buckets)
		t.names = sketch.NewWindow(namesWindow, trackedNames, time.Duration(now))
	}
	t.names.Add(time.Duration(now), name, 1)
}

// recordAdmitted counts an admitted acquire by the hash of its name. recordAttempt must precede it.
func (t *loadStats) recordAdmitted(hash uint64) {
	t.Acquires++
	if hash >= t.first && hash <= t.last {
		t.histogram[load.BucketOf(t.first, t.last, hash)]++
	}
}

// hashRange returns the smallest hash range that contains all selectors.
func hashRange(owned []shard.Selector) (first, last uint64) {
	for i, s := range owned {
		if i == 0 || s.HashFirst < first {
			first = s.HashFirst
		}
		last = max(last, s.HashLast)
	}
	return first, last
}

// AddLoad adds this worker's share to a node's load report. The node counts as overloaded if requests were rejected for
// lack of capacity since the previous call. Call it only between steps.
func (w *Worker) AddLoad(r *load.Report) {
	c := w.Counters()
	r.Leads = append(r.Leads, w.Loads()...)
	r.Total.Commands += c.AppliedCommands
	r.Total.Acquires += c.Acquires
	r.Total.Waits += c.Waits
	r.Total.Bytes += c.AppliedBytes
	r.Overloaded = r.Overloaded || w.gatewayShed || c.Rejected > w.reportedRejections
	w.reportedRejections, w.gatewayShed = c.Rejected, false
}

// Loads returns a report for each shard with a ready leader on this worker, in shard order. Call it only between steps.
func (w *Worker) Loads() []load.ShardReport {
	var out []load.ShardReport
	for _, r := range w.replicas {
		if r.readyLeader() {
			out = append(out, r.leader.loadReport())
		}
	}
	return out
}

func (l *leader) loadReport() load.ShardReport {
	t := &l.stats
	s := load.ShardReport{
		Shard: uint32(l.r.shard), Term: l.r.group.Term, Counters: t.Counters,
		PendingConfChange: l.raft.ConfChangePending() || !l.r.group.MatchesPeers(),
	}
	for _, m := range l.raft.Members() {
		if m.Voter && !m.CaughtUp() {
			s.Ineligible = append(s.Ineligible, uint64(m.Node))
		}
	}
	if l.servesLocks() {
		s.CompletedBelow, s.Holds = l.r.m.CompletedBelow(), uint64(l.r.m.Stats().Holds)
	}
	if t.histogram == nil {
		return s
	}
	if first, last := hashRange(l.r.m.Selectors()); first != t.first || last != t.last {
		t.first, t.last = first, last // ownership changed, so the buckets no longer apply
		clear(t.histogram)
	}
	s.Histogram = slices.Clone(t.histogram)
	now := time.Duration(l.w.now)
	recent := t.names.Recent(now)
	if s.Busiest = recent.Top(reportedNames); len(s.Busiest) > 0 {
		s.Window, s.Counted = t.names.Covers(now), recent.Total()
	}
	s.Details = t.details.report(now, s.Busiest)
	return s
}
