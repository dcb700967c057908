package planner

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestBalanceCooldown(t *testing.T) {
	join := &placementv1.AddNodeCommand{
		Node: &placementv1.Node{JoinNonce: 1, Name: "n04", Address: "n4:1", Region: "eu", Zone: "a"},
	}
	p := cluster{nodes: 3, shards: 12}.state(t, 2*time.Minute, join)
	if plan := Make(p); len(plan.Moves) == 0 {
		t.Errorf("want a move to the new node, got: %s", describe(plan))
	}
	p.LastBalanced = map[uint32]time.Duration{}
	for _, s := range p.Map.Shards {
		p.LastBalanced[s.Id] = p.Now
	}
	if plan := Make(p); len(plan.Moves) > 0 {
		t.Errorf("want no move during the cooldown, got: %s", describe(plan))
	}
}
