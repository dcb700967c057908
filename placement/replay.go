package placement

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// RoleStopped is the ReplicaStatus.role of a replica of the meta shard that has failed CheckReplay.
const RoleStopped = "STOPPED"

// CheckReplay returns an error if a replica's map shows that its log does not lead to a map that the node has stored.
// Some build has then applied an entry differently. complete says that the replica has applied every entry that was
// committed when the map was stored.
//
// The lineages may differ, because 0.1.0 also extends the lineage for an entry without a proposer. That difference
// changes the effect of no later entry.
func CheckReplay(replayed, stored *placementv1.Map, complete bool) error {
	if replayed.Generation < stored.Generation && complete {
		return fmt.Errorf("the log ends at generation %d of the placement map, but the stored map has generation %d",
			replayed.Generation, stored.Generation)
	}
	if replayed.Generation != stored.Generation || replayed == stored {
		return nil
	}
	m := edit(replayed)
	m.Lineage = stored.Lineage
	if !proto.Equal(m.Map, stored) {
		return fmt.Errorf("the log and the stored placement map differ at generation %d", stored.Generation)
	}
	return nil
}
