package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// forks returns the nodes with another history that any node reports, sorted by name.
func (s *State) forks() (all []*placementv1.Fork) {
	for _, n := range s.Cluster.Nodes {
		all = append(all, n.GetForks()...)
	}
	slices.SortFunc(all, func(a, b *placementv1.Fork) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Address, b.Address))
	})
	return slices.CompactFunc(all, func(a, b *placementv1.Fork) bool { return a.Address == b.Address })
}

// splitBrain reports the two sides of a fork. It gives addresses, because both sides can have a node of one name.
func splitBrain(s *State) []Finding {
	forks := s.forks()
	if len(forks) == 0 {
		return nil
	}
	var here, there []string
	for _, n := range s.nodes(node.responds) {
		here = append(here, n.Name+" at "+n.Address)
	}
	for _, f := range forks {
		there = append(there, f.Name+" at "+f.Address)
	}
	own, other := placement.LastRecovery(s.Cluster.Map.Lineage), forks[0].Recovery
	origin := func(r *placementv1.Recovery) string {
		if r == nil || own.GetId() == other.GetId() {
			return ""
		}
		return fmt.Sprintf(", recovered from %s at %s", r.Node, time.UnixMilli(r.UnixMs).UTC().Format(time.RFC3339))
	}
	return []Finding{{
		Severity: Critical,
		Cause: fmt.Sprintf("The cluster has split into two sides with different histories, so a lock can have two "+
			"holders. This side: %s%s. The other side: %s%s.",
			strings.Join(here, ", "), origin(own), strings.Join(there, ", "), origin(other)),
		Advice: "Keep the side that your clients use, and stop all nodes of the other one. Then empty their data " +
			"directories; they can join again afterwards. The sides never merge by themselves.",
		Commands: []string{command("cluster status", "")},
	}}
}
