package console

import (
	"strings"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

type overviewData struct {
	result[diagnosis.State]
	Findings []diagnosis.Finding
	History  *history
}

func (v *visit) overview() {
	if !v.seesCluster() {
		v.redirect(link("locks"))
		return
	}
	d := &overviewData{History: v.fetchHistory(&placementv1.GetHistoryRequest{})}
	if st := v.status(); st.Problem != nil {
		d.Problem = st.Problem
	} else {
		state := collect.Complete(v.ctx, v.invoke, st.Value)
		d.Value, d.Findings = state, diagnosis.Findings(state)
	}
	v.render(page{Template: "overview", Section: "overview", Title: "Overview", Data: d})
}

// Summary returns the text below the cluster's state. The summary of a cluster that is not healthy names its problems.
func (d *overviewData) Summary() string {
	h := d.Value.Cluster.Health
	text := h.Summary
	if h.State == placementv1.HealthState_HEALTH_STATE_HEALTHY && len(d.Findings) > 0 {
		text += "; " + diagnosis.NeedAttention(len(d.Findings))
	}
	// The state is already shown, but a healthy cluster's summary can continue, as with a paused balancer.
	return strings.TrimPrefix(strings.TrimPrefix(text, "healthy"), "; ")
}

// NodesUp returns the number of nodes that respond.
func (d *overviewData) NodesUp() int {
	h := d.Value.Cluster.Health
	return int(h.Nodes) - len(h.NodesDown)
}

// ShardsAvailable returns the number of shards with a leader and a quorum.
func (d *overviewData) ShardsAvailable() int {
	h := d.Value.Cluster.Health
	return int(h.Shards) - len(h.ShardsWithoutLeader) - len(h.ShardsWithoutQuorum)
}

// CountsAreCurrent reports whether every lock shard is known to be available. The history otherwise counts the holds
// and waits that a replica last knew of, although their clients may have given them up.
func (d *overviewData) CountsAreCurrent() bool {
	_, unavailable := countLockShards(d.Value.Cluster)
	return d.Value.Cluster != nil && unavailable == 0
}

// detailsLink returns the page with the details of a finding.
func detailsLink(f diagnosis.Finding) string {
	switch f.Kind {
	case diagnosis.HotName:
		return link("lock", "name", f.Object)
	case diagnosis.Deadlocked:
		return link("lock", "name", f.Object, "why", 1)
	case diagnosis.ClientThrottled:
		return link("load")
	case diagnosis.ShardUnavailable, diagnosis.ShardDegraded:
		return link("shards")
	case diagnosis.NetworkFault:
		return link("links")
	}
	if len(f.Nodes) == 1 {
		return link("node", "name", f.Nodes[0])
	}
	return link("topology")
}
