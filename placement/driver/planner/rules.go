package planner

import (
	"fmt"
)

// rules lists the planner's rules in order of priority. To add one, write its method in a new rule_*.go file and
// insert it here. Names are shown to admins and must stay stable.
var rules = []struct {
	name string
	run  func(*planState)
	when precondition
}{
	{"stale", (*planState).cancelStale, always},
	{"drain", (*planState).drain, always},
	{"home-leader", (*planState).returnLeaders, always},
	{"up-replicate", (*planState).upReplicate, always},
	{"rehome", (*planState).rehome, always},
	{"repair", (*planState).repair, unpaused},
	{"urgent-repair", (*planState).repairUrgently, unpaused},
	{"decommission", (*planState).decommission, warmedUp},
	{"resize", (*planState).resize, warmedUp},
	{"spread", (*planState).spread, warmedUp},
	{"spread-meta", (*planState).spreadMeta, warmedUp},
	{"home-voters", (*planState).returnVoters, warmedUp},
	{"overload", (*planState).noteOverload, warmedUp},
	{"balance-replicas", (*planState).balanceReplicas, warmedUp},
	{"balance-leaders", (*planState).balanceLeaders, warmedUp},
	{"hot-shard", (*planState).splitHotShards, warmedUp},
	{"cold-shard", (*planState).mergeColdShard, warmedUp},
	{"large-shard", (*planState).splitLargeShard, warmedUp},
}

// precondition is the state that a rule needs in order to run. Each value implies the ones before it.
type precondition int

const (
	always precondition = iota
	// unpaused requires that the balancer is not paused.
	unpaused
	// warmedUp also requires that all nodes have reported to this placement driver or FirstReportTimeout has passed.
	warmedUp
)

// Make returns the changes to start in the given state. It is deterministic and does not modify the state.
func Make(state ClusterState) Plan {
	ps := newPlanState(state)
	met, note := warmedUp, ""
	if ps.settings.PausedBy != "" {
		met, note = always, fmt.Sprintf("the balancer is paused by %s: %s",
			ps.settings.PausedBy, ps.settings.PauseReason)
	} else if nodes := ps.unreportedNodes(); nodes != "" {
		met, note = unpaused, "the meta shard has a new leader; balancing waits up to a minute to hear from "+nodes
	}
	for _, r := range rules {
		if r.when <= met {
			ps.rule = r.name
			r.run(ps)
		}
	}
	if note != "" {
		ps.plan.Notes = append(ps.plan.Notes, note)
	}
	ps.predictInfluence()
	return ps.plan
}
