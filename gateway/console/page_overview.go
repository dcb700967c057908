package console

import (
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
