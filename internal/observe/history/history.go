// Package history keeps the last hour of a cluster's activity in memory: rates, latencies, the load of each shard and
// lost holds. It derives these figures from successive samples of the cluster's status, so it needs no quorum.
//
// Memory is bounded by MaxAge, by the rate of samples and by MaxLosses. At one sample every 5 s, an hour takes about
// 0.5 MB, plus 40 KB for each node and 6 KB for each busy shard.
package history

import (
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/locality"
)

const (
	// MaxAge is the period for which samples are retained.
	MaxAge = time.Hour
	// maxFirstUptime is the uptime up to which a node's first report counts as the activity of one interval. The first
	// report of an older process is only the baseline for the next.
	maxFirstUptime = 15 * time.Second
	// maxPeriod is the longest time between two samples, or two reports of a node, that is not a gap. It allows for
	// samples that wait for unresponsive nodes.
	maxPeriod = 20 * time.Second
)

// Ring is the history of one cluster. The zero value is empty. It is not safe for concurrent use.
type Ring struct {
	samples []sample // oldest first
	dropped int      // the number of samples before samples[0]
	// The losses that admins caused have their own queue, so that no number of expiries displaces them.
	expiries, byAdmins lossQueue
	// baselines has the last report of each node in the map.
	baselines map[uint64]*baseline
	gateways  map[gatewayKey]gatewayBaseline
}

// sample is the activity between two calls of Add.
type sample struct {
	unixMS                 int64
	acquireRate, queueRate float64
	failureRate            float64
	latency                locality.Histogram
	holds, waits           uint64
	expired, forced        uint64
	shards                 []shardRate  // omits idle shards
	nodes                  []nodeSample // omits the nodes that did not respond
	// These are as in HistoryPoint.
	ratesUnknown, afterGap bool
}

// nodeSample has the fields of a NodePoint.
type nodeSample struct {
	node                             uint64
	acquireRate, cpuCores            float64
	p99US, fsyncP99US, residentBytes uint64
	leaders                          uint32
}

type shardRate struct {
	shard uint32
	rate  float32
}

// baseline is the part of a node's report from which the next report's differences are computed.
type baseline struct {
	pid, uptimeMS uint64
	activity      *placementv1.NodeActivity
	acquires      map[leadership]uint64
}

type gatewayKey struct{ name, host, address string }

type gatewayBaseline struct{ uptimeMS, failedRequests uint64 }

// leadership identifies the period over which a leader counts a shard's acquires.
type leadership struct {
	shard uint32
	term  uint64
}

// Add records the cluster's status at the given wall-clock time. It retains parts of st, which must not be modified.
func (r *Ring) Add(now time.Time, st *placementv1.ClusterStatusResponse) {
	s := sample{unixMS: now.UnixMilli(), nodes: make([]nodeSample, 0, len(st.Nodes))}
	s.holds, s.waits = countLocks(st.Nodes)
	baselines := make(map[uint64]*baseline, len(st.Nodes))
	measured := 0 // the nodes whose activity in this period is known
	for _, n := range st.Nodes {
		last := r.baselines[n.Node]
		if n.Activity == nil {
			baselines[n.Node] = last
			continue
		}
		if last == nil || last.pid != n.Pid || last.uptimeMS > n.UptimeMs {
			last = new(baseline)
		}
		if last.activity != nil || n.UptimeMs <= uint64(maxFirstUptime.Milliseconds()) {
			s.add(last, n)
			if n.UptimeMs-last.uptimeMS <= uint64(maxPeriod.Milliseconds()) {
				measured++
			}
		}
		r.addLosses(s.unixMS, last.activity, n.Activity)
		baselines[n.Node] = newBaseline(n)
	}
	r.baselines = baselines
	s.ratesUnknown = 2*measured <= len(st.Nodes) // either half of the nodes may lead any shard
	s.afterGap = len(r.samples) > 0 && s.unixMS-r.samples[len(r.samples)-1].unixMS > maxPeriod.Milliseconds()
	s.failureRate = r.addGateways(st.Gateways)

	r.expiries.settle(s.unixMS)
	r.byAdmins.settle(s.unixMS)
	r.samples = append(r.samples, s)
	// The second condition discards the samples that a step of the clock has put in the future.
	kept := slices.DeleteFunc(r.samples, func(old sample) bool {
		return old.unixMS <= s.unixMS-MaxAge.Milliseconds() || old.unixMS > s.unixMS
	})
	r.samples, r.dropped = kept, r.dropped+len(r.samples)-len(kept)
}

// addGateways returns the rate at which requests have failed since the gateways' last reports.
func (r *Ring) addGateways(reports []*placementv1.GatewayStatus) (failureRate float64) {
	baselines := make(map[gatewayKey]gatewayBaseline, len(reports))
	for _, g := range reports {
		key := gatewayKey{g.Name, g.Host, g.Address}
		last := r.gateways[key]
		if last.uptimeMS > g.UptimeMs {
			last = gatewayBaseline{}
		}
		if last.uptimeMS > 0 || g.UptimeMs <= uint64(maxFirstUptime.Milliseconds()) {
			seconds := float64(max(g.UptimeMs-last.uptimeMS, 1)) / 1e3
			failureRate += float64(increase(last.failedRequests, g.FailedRequests)) / seconds
		}
		baselines[key] = gatewayBaseline{g.UptimeMs, g.FailedRequests}
	}
	r.gateways = baselines
	return failureRate
}

func newBaseline(n *placementv1.NodeStatus) *baseline {
	b := &baseline{pid: n.Pid, uptimeMS: n.UptimeMs, activity: n.Activity, acquires: map[leadership]uint64{}}
	for _, r := range n.Replicas {
		if r.Acquires > 0 {
			b.acquires[leadership{r.Shard, r.Term}] = r.Acquires
		}
	}
	return b
}

// add adds a node's activity since its last report. The period is measured by the node's own clock.
func (s *sample) add(last *baseline, n *placementv1.NodeStatus) {
	seconds := float64(max(n.UptimeMs-last.uptimeMS, 1)) / 1e3
	before, after := last.activity, n.Activity
	own := nodeSample{
		node: n.Node, acquireRate: float64(increase(before.GetAcquires(), after.Acquires)) / seconds,
		cpuCores: n.Process.GetCpuCores(), residentBytes: n.Process.GetResidentBytes(), fsyncP99US: n.FsyncP99Us,
	}
	s.acquireRate += own.acquireRate
	s.queueRate += float64(increase(before.GetQueued(), after.Queued)) / seconds
	s.expired += increase(before.GetHoldsExpired(), after.HoldsExpired)
	s.forced += increase(before.GetHoldsForced(), after.HoldsForced)
	var latency locality.Histogram
	earlier := locality.HistogramOf(before.GetLatencyBuckets(), 0)
	for i, count := range locality.HistogramOf(after.LatencyBuckets, 0).Counts {
		latency.Counts[i] = increase(earlier.Counts[i], count)
	}
	s.latency.Add(&latency)
	own.p99US = uint64(latency.Quantile(0.99).Microseconds())
	for _, r := range n.Replicas {
		if r.Role == "LEADER" {
			own.leaders++
		}
		if count := increase(last.acquires[leadership{r.Shard, r.Term}], r.Acquires); count > 0 {
			s.shards = append(s.shards, shardRate{r.Shard, float32(float64(count) / seconds)})
		}
	}
	s.nodes = append(s.nodes, own)
}

// increase returns the growth of a counter, or 0 if it was reset.
func increase(before, after uint64) uint64 { return max(before, after) - before }

// countLocks sums the state of each shard's most up-to-date replica, so that locks are also counted without a leader.
func countLocks(nodes []*placementv1.NodeStatus) (holds, waits uint64) {
	newest := map[uint32]*placementv1.ReplicaStatus{}
	for _, n := range nodes {
		for _, r := range n.Replicas {
			if old := newest[r.Shard]; r.AppliedIndex >= old.GetAppliedIndex() {
				holds, waits = holds+r.Holds-old.GetHolds(), waits+r.Waits-old.GetWaits()
				newest[r.Shard] = r
			}
		}
	}
	return holds, waits
}
