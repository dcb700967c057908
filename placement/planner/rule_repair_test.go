package planner

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// TestEvenShardIsRepaired checks that a dead replica of a shard with an even replica count is removed rather
// than swapped, which the map would reject.
func TestEvenShardIsRepaired(t *testing.T) {
	c := cluster{nodes: 4, shards: 1}
	s := c.state(t, 0).Map.Shards[1]
	var swap placement.BeginMove // nodes 1 and 4 are in one zone
	for _, r := range s.Replicas {
		if r.Node == 1 || r.Node == 4 {
			swap = placement.BeginMove{Shard: 1, Leave: []uint64{r.Id}, Join: []uint64{5 - r.Node}, Actor: "ann"}
		}
	}
	c.silent = map[uint64]time.Duration{2: 0}
	c.lead = func(*placementv1.Shard) uint64 { return 3 }
	p := c.state(t, 2*time.Minute, placement.UpdateBalance{ReplaceAfterMS: new(uint64(10_000))}, swap,
		placement.EndMove{Operator: 1})
	for _, m := range Make(p).Moves {
		if m.Shard == 1 {
			if len(m.Leave) != 1 || len(m.Join) != 0 || placement.ReplicaByID(p.Map.Shards[1], m.Leave[0]).Node != 2 {
				t.Fatalf("got %+v", m.BeginMove)
			}
			return
		}
	}
	t.Fatalf("nothing is planned for %v", p.Map.Shards[1])
}
