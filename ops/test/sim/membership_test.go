package sim

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// TestNodeReplacementPreservesHolds replaces every node in turn, one of them after a permanent crash. No hold
// may be lost.
func TestNodeReplacementPreservesHolds(t *testing.T) {
	w := scenario(t, Config{Seed: 300, Nodes: 4, Shards: 3, Gateways: 2, Driver: true, ReplaceAfter: 10 * second})
	var held []*Grant
	for id := range shard.ID(3) {
		held = append(held, w.Lock(w.AddClient().Open(10*second), exclusive(w.NameIn(id+1, 0), 0), 5*second))
	}
	for i := range 4 {
		n := w.nodes[i]
		fresh := w.addNode(0)
		if !w.Until(10*second, func() bool { return fresh.running() }) {
			t.Fatalf("node %d did not join", fresh.idx+1)
		}
		if i == 2 {
			n.crash(false)
			n.dead = true
		}
		w.faults.setNodeState(n, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
		gone := func() bool { return w.maps.newest.Nodes[0].Id > uint64(i+1) }
		if !w.Until(120*second, gone) {
			t.Fatalf("node %d was not removed: %s", i+1, w.final.pendingPlacement())
		}
	}
	for _, g := range held {
		if !g.Protected() {
			t.Errorf("%s was lost: %v", g.Req.Name, g.Lost)
		}
	}
	end(t, w)
}
