package admincmd

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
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

func TestCompareHashes(t *testing.T) {
	// Each digit is the hash of one replica, and - is a replica without one. Nodes are named by their position.
	for hashes, want := range map[string]string{
		"111": "equal", "1-1": "incomplete", "--1": "incomplete", "121": "diverged b", "12-": "diverged a b",
		"123": "diverged a b c", "1121-": "diverged c", "112--": "diverged a b c",
	} {
		r := new(placementv1.VerifyShardResponse)
		for i, digit := range hashes {
			h := &placementv1.ReplicaHash{Node: string(rune('a' + i))}
			if digit != '-' {
				h.Hash = new(uint64(digit))
			}
			r.Replicas = append(r.Replicas, h)
		}
		s := compareHashes(1, r)
		if got := strings.Join(slices.Insert(s.Diverged, 0, s.Result), " "); got != want {
			t.Errorf("%s: got %q, want %q", hashes, got, want)
		}
	}
}
