package planner

import (
	"fmt"
)

// rules lists the planner's rules in order of priority. To add one, write its method in a new rule_*.go file and
// insert it here. Names are shown to admins and must stay stable.
var rules = []struct {
	name string
	run  func(*board)
	when precondition
}{
	{"stale", (*board).overtaken, always},
	{"drain", (*board).drain, always},
	{"meta-leader", (*board).home, always},
	{"up-replicate", (*board).found, always},
	{"rehome", (*board).rehome, always},
	{"repair", (*board).repair, unpaused},
	{"decommission", (*board).leave, warmedUp},
	{"resize", (*board).resize, warmedUp},
	{"spread", (*board).spread, warmedUp},
	{"overload", (*board).noteOverload, warmedUp},
	{"balance-replicas", (*board).balanceReplicas, warmedUp},
	{"balance-leaders", (*board).balanceLeaders, warmedUp},
	{"hot-shard", (*board).heat, warmedUp},
	{"cold-shard", (*board).merge, warmedUp},
	{"large-shard", (*board).splitLarge, warmedUp},
}

// precondition is the state that a rule needs in order to run. Each value implies the ones before it.
type precondition int

const (
	always precondition = iota
	// unpaused requires that the balancer is not paused.
	unpaused
	// warmedUp also requires that all nodes have reported to this driver or FirstReportTimeout has passed.
	warmedUp
)

// Make returns the changes to start in the given state. It is deterministic and does not modify the state.
func Make(state Picture) Plan {
	b := newBoard(state)
	met, note := warmedUp, ""
	if b.settings.PausedBy != "" {
		met, note = always, fmt.Sprintf("the balancer is paused by %s: %s", b.settings.PausedBy, b.settings.PauseReason)
	} else if nodes := b.strangers(); nodes != "" {
		met, note = unpaused, "the placement driver has just started; balancing waits for the first report of "+nodes
	}
	for _, r := range rules {
		if r.when <= met {
			b.rule = r.name
			r.run(b)
		}
	}
	if note != "" {
		b.plan.Notes = append(b.plan.Notes, note)
	}
	b.forecast()
	return b.plan
}
