package diagnosis

import (
	"fmt"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// stuckAfter is the time without progress from which an operator or migration is reported. The executor cancels it
// later, if it can.
const stuckAfter = 20 * time.Second

// stuckOperators reports the operators and migrations without progress.
func stuckOperators(s *State) (found []Finding) {
	add := func(id uint64, what, step, canceled string, stalledMS uint64) {
		if millis(stalledMS) < stuckAfter {
			return
		}
		f := Finding{
			Severity: Warning, Object: fmt.Sprint(id),
			Cause: fmt.Sprintf("Operator %d, %s, has made no progress for %v: %s.",
				id, what, millis(stalledMS).Round(time.Second), step),
			Advice:   "Resolve the findings about its nodes and their links; it then continues.",
			Commands: []string{command("operator ls", "")},
		}
		if canceled == "" {
			f.Advice += " If there are none, cancel it, which loses no lock."
			f.Commands = append(f.Commands, command("operator cancel", "--reason stuck", fmt.Sprint(id)))
		}
		found = append(found, f)
	}
	for _, o := range s.Placement.GetOperators() {
		what := fmt.Sprintf("which changes the replicas of shard %d", o.Operator.Shard)
		if len(o.ToNodes) > 0 {
			what = fmt.Sprintf("which adds a replica of shard %d on %s", o.Operator.Shard,
				placement.NodeName(s.Cluster.Map, o.ToNodes[0]))
		}
		add(o.Operator.Id, what, o.Step, o.Operator.CancelReason, o.StalledMs)
	}
	for _, x := range s.Placement.GetMigrations() {
		m := x.Migration
		add(m.Id, fmt.Sprintf("a migration from shard %d to shard %d", m.FromShard, m.ToShard), x.Step, m.CancelReason,
			x.StalledMs)
	}
	return found
}

// stuckNodes reports the drains and decommissions that the planner cannot continue.
func stuckNodes(s *State) (found []Finding) {
	for _, n := range s.nodes(func(n node) bool { return !placement.Active(n.Node) }) {
		for _, note := range s.Placement.GetNotes() {
			_, note, _ = strings.Cut(note, ": ") // the name of the planner's rule comes first
			if !strings.HasPrefix(note, n.Name+" ") {
				continue
			}
			f := Finding{
				Severity: Warning, Object: n.Name, Nodes: []string{n.Name},
				Cause:    fmt.Sprintf("Node %s cannot finish %s: %s.", n.Name, placement.StateName(n.Node), note),
				Advice:   "Bring another node of its region back into service, or add one. Do not stop it meanwhile.",
				Commands: []string{command("cluster status", "")},
			}
			if n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
				f.Advice = "Add a node to its zone, or bring one back into service."
			}
			found = append(found, f)
			break
		}
	}
	return found
}

// blockedPins reports the pins whose locks do not fit in their home region.
func blockedPins(s *State) (found []Finding) {
	for _, p := range s.Cluster.Map.Pins {
		if p.BlockedReason != "" {
			found = append(found, Finding{
				Severity: Warning, Object: p.Prefix,
				Cause:    fmt.Sprintf("Prefix %q could not move to %s: %s.", p.Prefix, p.Region, p.BlockedReason),
				Advice:   "Make room in that region, then set the pin again.",
				Commands: []string{command("pin set", "--wait", p.Prefix, p.Region)},
			})
		}
	}
	return found
}
