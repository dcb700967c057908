package lifecycle

import (
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// MapPollInterval is how often a running node checks gossip for a newer map.
const MapPollInterval = time.Second

// Supersedes reports whether a map from a peer, which may be nil, is valid and newer than the node's current one. The
// node adopts it if placement.CheckHistory agrees. A newer map of an unsupported cluster version supersedes without
// validation, and the node must stop at it.
func Supersedes(fetched, current *placementv1.Map) bool {
	return fetched.GetClusterId() == current.ClusterId && fetched.GetGeneration() > current.Generation &&
		(placement.CheckVersion(fetched) != nil || placement.Validate(fetched) == nil)
}

// CatchUpTimeout returns how long a starting node in region waits for its peers' maps.
//
// A node must fetch the newest map before it runs any replica. Its shards may have been recovered while it was down,
// and two such nodes with stale maps could form a quorum of a group that no longer exists. Multi-region clusters wait
// longer: a connection takes three RTTs to set up, and the promotion of a new home region for a pin may be known only
// in other regions.
func CatchUpTimeout(m *placementv1.Map, region string) time.Duration {
	if slices.ContainsFunc(m.Nodes, func(n *placementv1.Node) bool { return n.Region != region }) {
		return 3 * time.Second
	}
	return 500 * time.Millisecond
}

// StartupMap returns the newer of the persisted map and the map in the meta replica's snapshot. The two are written
// independently, and the entries that a snapshot includes are not applied again.
func StartupMap(persisted *placementv1.Map, replicas []worker.Replica) *placementv1.Map {
	for _, r := range replicas {
		if r.Meta != nil && r.Meta.Map().Generation > persisted.Generation {
			return r.Meta.Map()
		}
	}
	return persisted
}
