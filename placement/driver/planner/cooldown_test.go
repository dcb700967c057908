package planner

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// TestBalanceCooldown checks that leadership may follow a replica move immediately, while a leadership transfer starts
// the cooldown for both kinds of change.
func TestBalanceCooldown(t *testing.T) {
	c := cluster{nodes: 4, shards: 12, rate: func(uint32) float64 { return 100 }}
	c.lead = func(s *placementv1.Shard) uint64 {
		for _, r := range s.Replicas {
			if r.Node != 4 {
				return r.Node
			}
		}
		return 0
	}
	p := c.state(t, 2*time.Minute)
	now := map[uint32]time.Duration{}
	for _, s := range p.Map.Shards {
		now[s.Id] = p.Now
	}
	p.LastBalanced = now
	if plan := Make(p); len(plan.Transfers) == 0 || plan.Transfers[0].To != 4 {
		t.Errorf("want a transfer to node 4 after replica moves, got: %s", describe(plan))
	}
	p.LastTransferred = now
	if plan := Make(p); len(plan.Transfers) > 0 || len(plan.Moves) > 0 {
		t.Errorf("want no changes during the cooldown, got: %s", describe(plan))
	}
}
