package host

import (
	"slices"
	"sync/atomic"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// healthInterval is the time between two evaluations of the cluster's health for metrics.
	healthInterval = 5 * time.Second
	// maxHealthAge is the age at which an evaluation is no longer exported.
	maxHealthAge = 3 * healthInterval
)

// healthMonitor exports the cluster's health as metrics, and records its history. An evaluation queries every node, so
// only the nodes with a replica of the meta shard run it. They do so whether or not that shard has a leader.
type healthMonitor struct {
	n      *Node
	latest atomic.Pointer[healthSample]
}

type healthSample struct {
	*placementv1.Health
	taken time.Time
}

// newHealthMonitor registers the metrics, which are absent until the first evaluation.
func newHealthMonitor(n *Node) *healthMonitor {
	m := &healthMonitor{n: n}
	m.gauge("state", "Cluster health: 1 healthy, 2 degraded, 3 unavailable.",
		func(h *healthSample) int { return int(h.State) })
	m.gauge("nodes_down", "Nodes that do not respond.", func(h *healthSample) int { return len(h.NodesDown) })
	m.gauge("shards_unavailable", "Shards without a leader or a quorum.",
		func(h *healthSample) int { return len(h.ShardsWithoutLeader) + len(h.ShardsWithoutQuorum) })
	m.gauge("shards_under_replicated", "Available shards with a voter down or fewer voters than their target.",
		func(h *healthSample) int { return len(h.ShardsUnderReplicated) })
	m.gauge("shards_lagging", "Otherwise healthy shards with a voter that is behind.",
		func(h *healthSample) int { return len(h.ShardsLagging) })
	m.gauge("balancer_paused", "1 while an admin has paused the balancer.", func(h *healthSample) int {
		return int(boolValue(h.BalancerPaused))
	})
	return m
}

func (m *healthMonitor) gauge(name, help string, value func(*healthSample) int) {
	desc := prometheus.NewDesc("mortise_cluster_"+name, help, nil, nil)
	m.n.proc.cfg.Registry.MustRegister(collector{desc, func(ch chan<- prometheus.Metric) {
		if h := m.latest.Load(); h != nil && time.Since(h.taken) < maxHealthAge {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value(h)))
		}
	}})
}

func (m *healthMonitor) evaluate() {
	if !m.n.hostsMetaShard() {
		return
	}
	if st, err := (placementService{n: m.n}).ClusterStatus(m.n.proc.ctx, nil); err == nil && m.n.proc.ctx.Err() == nil {
		m.latest.Store(&healthSample{st.Health, time.Now()})
		m.n.history.add(time.Now(), st)
	}
}

func (n *Node) hostsMetaShard() bool {
	self, shards := n.member.Load(), n.maps.get().GetShards()
	return self != nil && len(shards) > 0 && slices.ContainsFunc(shards[0].Replicas, func(r *placementv1.Replica) bool {
		return r.Node == uint64(self.node)
	})
}
