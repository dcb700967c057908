package placementservice

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/health"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/nodestatus"
	"github.com/mortise-lock/mortise/placement"
)

// maxHealthAge is the age at which an evaluation is no longer exported.
const maxHealthAge = 3 * nodestatus.HealthInterval

// healthMonitor exports the cluster's health as metrics, and records its history. An evaluation queries every node, so
// only the nodes with a replica of the meta shard run it. They do so whether or not that shard has a leader.
type healthMonitor struct {
	service     *Service
	latest      atomic.Pointer[healthSample]
	unavailable prometheus.Counter
}

type healthSample struct {
	*placementv1.Health
	taken      time.Time
	name       string
	findings   map[findingClass]int
	unmetGoals int
}

type findingClass struct {
	kind     diagnosis.Kind
	severity diagnosis.Severity
}

// trafficFindings are not exported, because their inputs are too expensive to read at every evaluation.
var trafficFindings = []diagnosis.Kind{
	diagnosis.Deadlocked, diagnosis.HotName, diagnosis.ClientThrottled, diagnosis.WrongHomeRegion,
}

// MonitorHealth evaluates the cluster's health in the background until the node stops.
func (a *Service) MonitorHealth() {
	a.Proc.Every(nodestatus.HealthInterval, newHealthMonitor(a).evaluate)
}

// newHealthMonitor registers the metrics, whose gauges are absent until the first evaluation.
func newHealthMonitor(a *Service) *healthMonitor {
	m := &healthMonitor{service: a, unavailable: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "mortise_cluster_unavailable_seconds_total",
		Help: "Time between consecutive evaluations in which this node found the cluster unavailable.",
	})}
	a.Proc.Config.Registry.MustRegister(m.unavailable, scrape.Func(func(to scrape.Metrics) {
		h := cmp.Or(m.latest.Load(), &healthSample{Health: new(placementv1.Health)})
		h.export(to.If(time.Since(h.taken) < maxHealthAge))
	}))
	return m
}

func (h *healthSample) export(m scrape.Metrics) {
	m.Prefix = "mortise_cluster_"
	m.Add("nodes", "Nodes in the placement map.", h.Nodes)
	m.Add("state", "Cluster health: 1 healthy, 2 degraded, 3 unavailable.", h.State)
	m.Add("nodes_down", "Nodes that do not respond.", len(h.NodesDown))
	m.Add("shards_unavailable", "Shards without a leader or a quorum.",
		len(h.ShardsWithoutLeader)+len(h.ShardsWithoutQuorum))
	m.Add("shards_under_replicated", "Available shards with a voter down or fewer voters than their target.",
		len(h.ShardsUnderReplicated))
	m.Add("shards_at_risk", "Available shards that lose their quorum if one more node fails.", len(h.ShardsAtRisk))
	m.Add("shards_lagging", "Otherwise healthy shards with a voter that is behind.", len(h.ShardsLagging))
	m.Add("survival_goals_unmet", "Pins that should survive the loss of a region, but would not now.", h.unmetGoals)
	m.Add("balancer_paused", "1 while an admin has paused the balancer.", h.BalancerPaused)
	m.Labeled("info", "The cluster's name, or its ID if it has none.", "cluster_name")(1, h.name)
	findings := m.Labeled("findings",
		"Findings of cluster diagnose. Only the meta shard's leader counts stuck operations.", "finding", "severity")
	for _, kind := range diagnosis.Kinds() {
		if slices.Contains(trafficFindings, kind) {
			continue
		}
		for _, severity := range []diagnosis.Severity{diagnosis.Critical, diagnosis.Warning} {
			findings(h.findings[findingClass{kind, severity}], string(kind), severity.String())
		}
	}
}

func (m *healthMonitor) sample(st *placementv1.ClusterStatusResponse) *healthSample {
	h := &healthSample{
		Health: st.Health, taken: time.Now(), name: cmp.Or(placement.ClusterName(st.Map), st.Map.ClusterId),
		findings: map[findingClass]int{},
	}
	for _, g := range health.RegionGoals(st) {
		if g.Problem != "" {
			h.unmetGoals++
		}
	}
	state := diagnosis.State{Now: time.UnixMilli(st.UnixMs), Cluster: st}
	// This fails unless the placement driver runs here.
	state.Placement, _ = m.service.PlacementStatus(m.service.Proc.Ctx, new(placementv1.PlacementStatusRequest))
	for _, f := range diagnosis.Findings(state) {
		h.findings[findingClass{f.Kind, f.Severity}]++
	}
	return h
}

func (m *healthMonitor) evaluate() {
	if !m.service.hostsMetaShard() {
		return
	}
	if st, err := m.service.collectStatus(m.service.Proc.Ctx); err == nil && m.service.Proc.Ctx.Err() == nil {
		st.Map = placement.WithoutPolicy(st.Map)
		const unavailable = placementv1.HealthState_HEALTH_STATE_UNAVAILABLE
		last := m.latest.Swap(m.sample(st))
		if last != nil && last.State == unavailable && st.Health.State == unavailable {
			m.unavailable.Add(min(time.Since(last.taken), maxHealthAge).Seconds())
		}
		m.service.history.add(time.Now(), st)
		m.service.mergeLosses(m.service.Proc.Ctx, st)
	}
}

func (a *Service) hostsMetaShard() bool {
	self := a.Member()
	return self != nil && placement.ReplicaOn(placement.ShardByID(a.Maps.Get(), 0), uint64(self.Node)) != nil
}
