package cli

import (
	"fmt"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

func TestOwnershipFaults(t *testing.T) {
	names := func(first, last uint64) []*placementv1.Selector {
		return []*placementv1.Selector{{HashFirst: first, HashLast: last}}
	}
	m := &placementv1.Map{Shards: []*placementv1.Shard{{}, {Id: 1, Owns: names(0, 9)}, {Id: 2, Owns: names(10, 99)}}}
	verified := map[uint32]*placementv1.VerifyShardResponse{1: {Unlisted: names(10, 29)}, 2: {Missing: names(20, 39)}}
	for id, want := range []string{
		"[]",
		"[two owners, with shard 2: hashes 000000000000000a to 0000000000000013 " +
			"owned in place of shard 2: hashes 0000000000000014 to 000000000000001d]",
		"[no owner: hashes 000000000000001e to 0000000000000027]",
	} {
		if got := fmt.Sprint(ownershipFaults(m, uint32(id), verified)); got != want {
			t.Errorf("shard %d: got %s, want %s", id, got, want)
		}
	}
}
