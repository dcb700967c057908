package load

import (
	"math"
	"math/bits"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"pgregory.net/rapid"
)

// source generates the reports of a node that leads shard 1.
type source struct {
	node, process, term, count uint64
	clock                      time.Duration
}

func (s *source) pass(d time.Duration, rate float64) {
	s.clock += d
	s.count += uint64(rate * d.Seconds())
}

func (s *source) report() *nodev1.LoadResponse {
	c := &nodev1.LoadCounters{Commands: s.count}
	return &nodev1.LoadResponse{
		Node: s.node, Process: s.process, ClockUs: uint64(s.clock.Microseconds()), Total: c,
		LedShards: []*nodev1.ShardLoadReport{{Shard: 1, Term: s.term, Counters: c}},
	}
}

func near(got, want float64) bool { return math.Abs(got-want) <= want/50+1 }

func TestAverages(t *testing.T) {
	tr := NewTracker(0)
	s := source{node: 1, term: 5, count: 1e9}
	now := time.Duration(0)
	run := func(d time.Duration, rate float64) Shard {
		for range d / time.Second {
			now += time.Second
			s.pass(time.Second, rate)
			tr.Add(now, s.report())
		}
		return tr.Shard(1)
	}
	if got := run(2*time.Second, 100); !near(got.Fast.Commands, 100) || !near(got.Slow.Commands, 100) ||
		got.Seen != time.Second || got.Leader != 1 {
		t.Errorf("after the first interval: %+v", got)
	}
	run(10*time.Minute, 100)
	if got := run(Fast, 1100); !near(got.Fast.Commands, 100+1000*(1-1/math.E)) ||
		!near(got.Slow.Commands, 100+1000*(1-math.Exp(-1./6))) {
		t.Errorf("unexpected averages 10s after a load increase: %+v", got)
	}
	if got := tr.Node(1); !near(got.Fast.Commands, 732) || got.LastReport != now || got.Since != time.Second {
		t.Errorf("unexpected node state: %+v", got)
	}
	now += ReportTimeout
	run(time.Second, 100)
	if got := tr.Node(1); got.Since != now || got.Probation != MinProbation {
		t.Errorf("after one outage: got %+v, want MinProbation", got)
	}
	now += ReportTimeout
	run(time.Second, 100)
	if got := tr.Node(1); got.Probation != 2*MinProbation {
		t.Errorf("after flapping: got %+v, want a doubled probation", got)
	}
}

// TestFailedLeaderIsOnProbation lets a node fail as a leader for ten reports, each time its probation has ended.
func TestFailedLeaderIsOnProbation(t *testing.T) {
	tr, s, now := NewTracker(0), source{node: 1, process: 1, term: 1}, time.Duration(0)
	var unfitTicks uint64
	run := func(d time.Duration, failed bool) {
		for range d / time.Second {
			now += time.Second
			s.pass(time.Second, 100)
			r := s.report()
			if failed {
				unfitTicks++
			}
			r.UnfitTicks = unfitTicks
			tr.Add(now, r)
		}
	}
	run(time.Hour, false)
	for _, want := range []time.Duration{MinProbation, 2 * MinProbation, 4 * MinProbation} {
		run(10*time.Second, true)
		if got := tr.Node(1); got.Since != now || got.Probation != want {
			t.Fatalf("at %v: got a probation of %v since %v, want %v", now, got.Probation, got.Since, want)
		}
		run(want, false)
	}
}

// TestUnreliableReportsDoNotInflateLoad checks that lost, late and duplicate reports, leader changes, restarts and
// counter resets do not inflate a steady load.
func TestUnreliableReportsDoNotInflateLoad(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const rate = 1000
		tr := NewTracker(0)
		s := source{node: 1, process: 1, term: 1}
		now := time.Duration(0)
		var late []*nodev1.LoadResponse
		for range rapid.IntRange(5, 60).Draw(t, "reports") {
			d := time.Duration(rapid.IntRange(200, 3000).Draw(t, "ms")) * time.Millisecond
			now += d
			s.pass(d, rate)
			switch rapid.SampledFrom([]string{"", "", "", "lost", "late", "twice", "leader", "process", "reset"}).Draw(
				t, "event") {
			case "lost":
				continue
			case "late":
				late = append(late, s.report())
				continue
			case "twice":
				tr.Add(now, s.report())
			case "leader":
				s = source{
					node: s.node%3 + 1, process: s.process, term: s.term + 1, clock: s.clock,
					count: uint64(rapid.IntRange(0, 1e9).Draw(t, "count")),
				}
			case "process":
				s.process, s.clock, s.count, s.term = s.process+1, time.Millisecond, 0, s.term+1
				late = nil // a restart drops reports in flight
			case "reset":
				s.count = 0
			}
			tr.Add(now, s.report())
			for _, r := range late {
				tr.Add(now, r)
			}
			late = nil
			got := tr.Shard(1)
			if got.Leader != s.node || got.Report.Term != s.term || got.LastReport != now {
				t.Fatalf("leader of term %d is node %d, got %+v", s.term, s.node, got)
			}
			if got.Seen > 0 && !near(got.Slow.Commands, rate) && got.Slow.Commands > rate {
				t.Fatalf("a steady load of %d shows as %+v", rate, got.Slow)
			}
		}
	})
}

func TestLeadershipEnds(t *testing.T) {
	tr := NewTracker(0)
	old := source{node: 1, term: 5}
	old.pass(time.Second, 0)
	tr.Add(1, old.report())
	// A report that omits the shard clears its leader, even with the same arrival time.
	tr.Add(1, &nodev1.LoadResponse{Node: 1, ClockUs: 2e6})
	if got := tr.Shard(1); got.Leader != 0 {
		t.Errorf("node 1 does not lead, got %+v", got)
	}
	next := source{node: 2, term: 6, clock: time.Second}
	tr.Add(2, next.report())
	// The old leader does not know yet that it was deposed.
	old.pass(5*time.Second, 0)
	tr.Add(3, old.report())
	if got := tr.Shard(1); got.Leader != 2 || got.Report.Term != 6 {
		t.Errorf("node 2 leads in term 6, got %+v", got)
	}
	if tr.ReportAge(2, 10) != 8 || tr.ReportAge(9, 10) != 10 {
		t.Errorf("got report ages %v and %v, want 8ns and 10ns", tr.ReportAge(2, 10), tr.ReportAge(9, 10))
	}
	tr.Forget(&placementv1.Map{Nodes: []*placementv1.Node{{Id: 1}}, Shards: []*placementv1.Shard{{Id: 1}}})
	if tr.Shard(1).Leader != 0 || tr.Node(2).Report != nil || tr.Node(1).Report == nil {
		t.Error("a node that is not in the map is still known")
	}
	tr.Forget(&placementv1.Map{})
	if len(tr.nodes)+len(tr.shards) != 0 {
		t.Error("the tracker is not empty after Forget with an empty map")
	}
}

// TestDownNodeTrafficExpires checks that a node's traffic and RTTs are ignored once it is down.
func TestDownNodeTrafficExpires(t *testing.T) {
	tr := NewTracker(0)
	m := &placementv1.Map{Nodes: []*placementv1.Node{{Id: 1, Region: "eu"}, {Id: 2, Region: "us"}}}
	for i, node := range []uint64{1, 2} {
		tr.Add(time.Duration(i)*time.Second, &nodev1.LoadResponse{
			Node: node, Rtts: []*nodev1.RegionRTT{{Region: "ap", RttUs: node}},
			CallersWindowMs: 1000, Callers: []*nodev1.CallerCount{{Prefix: "a/", Region: "ap", Acquires: node}},
		})
	}
	for now, want := range map[time.Duration][2]float64{
		time.Second: {3, 2}, ReportTimeout: {2, 1}, ReportTimeout + time.Second: {0, 0},
	} {
		traffic, rtts := tr.Callers(now, m)
		got := [2]float64{0, float64(len(rtts))}
		if len(traffic) > 0 {
			got[0] = traffic[0].From[0].Rate
		}
		if got != want {
			t.Errorf("at %v: %v acquires/s and distances, want %v", now, got, want)
		}
	}
}

func TestHistogram(t *testing.T) {
	tr := NewTracker(0)
	h := make([]uint64, Buckets)
	for i := range 600 {
		h[3] += 50
		tr.Add(time.Duration(i), &nodev1.LoadResponse{
			Node: 1, ClockUs: uint64(i+1) * 1e6, LedShards: []*nodev1.ShardLoadReport{
				{Shard: 1, Term: 1, Histogram: append([]uint64(nil), h...)},
			},
		})
	}
	if got := tr.Histogram(1); !near(got[3], 50) || got[4] != 0 {
		t.Errorf("got %v", got)
	}
}

// TestBucketOf checks that buckets divide any hash range evenly and in order.
func TestBucketOf(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		first := rapid.Uint64().Draw(t, "first")
		last := rapid.Uint64Range(first, math.MaxUint64).Draw(t, "last")
		a := rapid.Uint64Range(first, last).Draw(t, "a")
		b := rapid.Uint64Range(a, last).Draw(t, "b")
		if i, j := BucketOf(first, last, a), BucketOf(first, last, b); i < 0 || i > j || j >= Buckets {
			t.Fatalf("%x and %x of [%x, %x] are in %d and %d", a, b, first, last, i, j)
		}
		if last-first >= 2*Buckets {
			if i, j := BucketOf(first, last, first), BucketOf(first, last, last); i != 0 || j != Buckets-1 {
				t.Fatalf("the ends of [%x, %x] are in %d and %d", first, last, i, j)
			}
			k := rapid.IntRange(1, Buckets-1).Draw(t, "bucket")
			if start := BucketStart(first, last, k); BucketOf(first, last, start) != k ||
				BucketOf(first, last, start-1) != k-1 {
				t.Fatalf("bucket %d of [%x, %x] does not begin at %x", k, first, last, start)
			}
			hi, lo := bits.Mul64(last-first, 5)
			tenth, _ := bits.Div64(hi, lo, 10)
			if i := BucketOf(first, last, first+tenth); i < Buckets/2-1 || i > Buckets/2 {
				t.Fatalf("the middle of [%x, %x] is in %d", first, last, i)
			}
		}
	})
}
