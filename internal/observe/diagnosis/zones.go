package diagnosis

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
)

// incompleteZones reports the regions whose zones do not protect their shards.
func incompleteZones(s *State) (found []Finding) {
	for _, r := range s.Cluster.Regions {
		if err := placement.CheckZones(s.Cluster.Map, r.Region); err != nil {
			found = append(found, Finding{
				Severity: Warning, Object: r.Region,
				Cause:    fmt.Sprintf("Shards may not survive the loss of a zone. The setting %v.", err),
				Advice:   "Restart the remaining nodes with their zones, one at a time, or add a node in a third zone.",
				Commands: []string{command("node ls", "")},
			})
		}
	}
	return found
}

// zoneMajorities reports the shards that have a majority in one zone, although their region has enough zones.
func zoneMajorities(s *State) (found []Finding) {
	for _, r := range s.Cluster.Regions {
		if bound := placement.ZoneBoundShards(s.Cluster.Map, r.Region); len(bound) > 0 {
			found = append(found, Finding{
				Severity: Warning, Object: r.Region,
				Cause: fmt.Sprintf("The loss of one zone would stop %s.",
					listShards(bound, s.Cluster.Health.Shards)),
				Advice:   "The balancer spreads them once three zones have running nodes, unless it is paused.",
				Commands: []string{command("cluster status", "")},
			})
		}
	}
	return found
}
