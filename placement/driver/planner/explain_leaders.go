package planner

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement/load"
)

// ExplainLeaders returns one sentence for each node that leads lock shards, which tells an admin why the rule
// "balance-leaders" leaves them there, or when it moves them.
func ExplainLeaders(state ClusterState) (sentences []string) {
	ps := newPlanState(state)
	for i := range ps.nodes {
		n := &ps.nodes[i]
		if n.lockLeaders == 0 {
			continue
		}
		shards := "shards"
		if n.lockLeaders == 1 {
			shards = "shard"
		}
		why := ps.explainCalmNode(n)
		if n.busy() {
			why = ps.explainBusyNode(n)
		}
		sentences = append(sentences, fmt.Sprintf("%s leads %d lock %s and is %s utilized: %s",
			n.Name, n.lockLeaders, shards, formatUtilization(n.measured.fast), why))
	}
	return sentences
}

func (ps *planState) explainBusyNode(n *node) string {
	if n.lockLeaders == 1 {
		return "a transfer would only move its load, and the shard is split if its worker is the limit"
	}
	for i := range ps.nodes {
		if o := &ps.nodes[i]; o.Region == n.Region && o.ready && o.canLeadMore() {
			return "its leaders move to replicas on nodes that lead less, are not busy, " +
				"and have been healthy for a minute"
		}
	}
	return "the other nodes of its region are busy too, or unavailable"
}

func (ps *planState) explainCalmNode(n *node) string {
	var target *node // the other node of the region that has most leaders
	for i := range ps.nodes {
		o := &ps.nodes[i]
		if o != n && o.Region == n.Region && o.lockLeaders > 0 &&
			(target == nil || o.lockLeaders > target.lockLeaders) {
			target = o
		}
	}
	switch {
	case target == nil:
		return "one leading node is fastest, so the leaders spread only when it reaches " +
			formatUtilization(busyUtilization)
	case target.lockLeaders < n.lockLeaders:
		return "no node leads more, so its leaders stay"
	case !target.steady:
		return fmt.Sprintf("its leaders can join those of %s once the balancer has seen that node healthy for %s",
			target.Name, formatDuration(ps.Loads.Node(target.Id).Probation))
	case !acceptsGathered(n, target):
		return fmt.Sprintf("it and %s together have been up to %s utilized within the last %s, and must stay below %s "+
			"for their leaders to gather", target.Name, formatUtilization(n.recentPeak()+target.recentPeak()),
			formatDuration(load.PeakWindow), formatUtilization(roomUtilization))
	}
	return fmt.Sprintf("its leaders move to %s if that node has a current replica of their shards", target.Name)
}
