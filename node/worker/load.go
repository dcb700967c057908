package worker

import (
	"cmp"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
	"github.com/mortise-lock/mortise/placement/load"
	"google.golang.org/protobuf/proto"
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
	*termEnv
	nodev1.LoadCounters
	// histogram counts acquires over the hash range [first, last]. It is nil until the first acquire.
	first, last uint64
	histogram   []uint64
	names       *sketch.Window
	details     nameDetails
}

// recordAttempt counts an acquire before rate limiting, which shows the load that the name would cause in a
// shard of its own.
func (t *loadStats) recordAttempt(name string) {
	if t.histogram == nil {
		t.first, t.last = load.HashRange(t.m.Selectors())
		t.histogram = make([]uint64, load.Buckets)
		t.names = sketch.NewWindow(namesWindow, trackedNames, t.now)
	}
	t.names.Add(t.now, name, 1)
}

// recordAdmitted counts an admitted acquire by the hash of its name. recordAttempt must precede it.
func (t *loadStats) recordAdmitted(hash uint64) {
	t.Acquires++
	if hash >= t.first && hash <= t.last {
		t.histogram[load.BucketOf(t.first, t.last, hash)]++
	}
}

// recordQueued counts an acquire that has to wait.
func (t *loadStats) recordQueued() { t.Waits++ }

// recordUnlogged counts a renewal, a read or an operation of the fast tier.
func (t *loadStats) recordUnlogged() { t.Unlogged++ }

// recordEntry counts an applied entry.
func (t *loadStats) recordEntry(commands, bytes int) {
	t.Commands += uint64(commands)
	t.Bytes += uint64(bytes)
}

// detail returns nil unless the name is observed in detail.
func (t *loadStats) detail(name string) *nameDetail { return t.details[name] }

// AddLoad adds this worker's share to a node's load report. The node counts as overloaded if requests were rejected for
// lack of capacity since the previous call. busy is the total duration of the worker's steps. Call it only between
// steps.
func (w *Worker) AddLoad(r *nodev1.LoadResponse, busy time.Duration) {
	c := w.Counters()
	r.Replicas += uint32(len(w.replicas))
	for _, s := range w.Loads() {
		s.Worker = uint32(len(r.WorkerBusyUs))
		r.LedShards = append(r.LedShards, s)
	}
	r.WorkerBusyUs = append(r.WorkerBusyUs, uint64(busy.Microseconds()))
	r.Total = cmp.Or(r.Total, new(nodev1.LoadCounters))
	r.Total.Commands += c.AppliedCommands
	r.Total.Acquires += c.Acquires
	r.Total.Waits += c.Waits
	r.Total.Bytes += c.AppliedBytes
	r.Impairment = max(r.Impairment, uint32(w.reportedImpairment()))
	r.UnfitTicks += w.condition.unfitTicks
	r.Overloaded = r.Overloaded || w.gatewayQueued || c.Rejected > w.reportedRejections
	w.reportedRejections, w.gatewayQueued = c.Rejected, false
}

// Loads returns a report for each shard with a ready leader on this worker, in shard order. Call it only between steps.
func (w *Worker) Loads() (out []*nodev1.ShardLoadReport) {
	for _, r := range w.replicas {
		if r.readyLeader() {
			out = append(out, r.leader.stats.report())
		}
	}
	return out
}

func (t *loadStats) report() *nodev1.ShardLoadReport {
	s := &nodev1.ShardLoadReport{
		Shard: uint32(t.shard), Term: t.group.Term, Counters: proto.CloneOf(&t.LoadCounters),
		ConfChangePending: t.raft.ConfChangePending() || !t.group.MatchesPeers(),
	}
	for _, m := range t.raft.Members() {
		if m.Voter && !m.CaughtUp() {
			s.IneligibleNodes = append(s.IneligibleNodes, uint64(m.Node))
		}
	}
	if t.servesLocks() {
		s.CompletedBelow, s.Holds = t.m.CompletedBelow(), uint64(t.m.Stats().Holds)
	}
	if t.histogram == nil {
		return s
	}
	if first, last := load.HashRange(t.m.Selectors()); first != t.first || last != t.last {
		t.first, t.last = first, last // ownership changed, so the buckets no longer apply
		clear(t.histogram)
	}
	s.Histogram = slices.Clone(t.histogram)
	now := t.now
	recent := t.names.Recent(now)
	s.HotNames = load.HotNames(recent.Top(reportedNames))
	if len(s.HotNames) > 0 {
		s.WindowMs, s.WindowAcquires = uint64(t.names.Covers(now).Milliseconds()), recent.Total()
	}
	t.details.describe(now, s.HotNames)
	return s
}
