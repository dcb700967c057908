//go:build system

package sim

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/placement"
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

// holdInEachShard acquires a lock in each shard. The result checks that all are still held, and ends the run.
func holdInEachShard(t *testing.T, w *World) (finish func()) {
	var held []*Grant
	for _, id := range w.lockShards() {
		held = append(held, w.Lock(w.AddClient().Open(defaultTTL), exclusive(w.NameIn(id, 0), 0), 5*second))
	}
	return func() {
		for _, g := range held {
			if !g.Protected() {
				t.Errorf("%s was lost: %v", g.Req.Name, g.Lost)
			}
		}
		end(t, w)
	}
}

var _ = sample.Add(TestHostsReplacedWithoutAdmin)

// TestHostsReplacedWithoutAdmin crashes the node of the placement driver every 45 s, with default settings.
func TestHostsReplacedWithoutAdmin(t *testing.T) {
	t.Run("three voters", func(t *testing.T) { replaceDrivers(t, 3, false) })
	t.Run("five voters", func(t *testing.T) { replaceDrivers(t, 5, false) })
	// The next driver has not seen the join, and five voters would survive another failure.
	t.Run("successor first", func(t *testing.T) { replaceDrivers(t, 5, true) })
}

func replaceDrivers(t *testing.T, nodes int, successorFirst bool) {
	w := scenario(t, Config{Seed: 1, Nodes: nodes, Shards: 2 * nodes, Gateways: 2, Driver: true})
	finish := holdInEachShard(t, w)
	for range 4 {
		if successorFirst {
			w.addNode(0)
			w.Run(10 * second)
		}
		old := w.leader(0)
		old.crash(true)
		old.dead = true
		if !successorFirst {
			w.addNode(0)
		}
		w.Run(45 * second)
		if m := w.maps.newest; len(m.Nodes) != nodes {
			t.Fatalf("node %d is still a member, with %d replicas", old.id, placement.ReplicaCounts(m)[uint64(old.id)])
		}
	}
	finish()
}

// TestLostNodesStayMembers loses two of five nodes, one after the other. Neither has a successor, even if the cluster
// once grew by two nodes, so both must stay members until new nodes join.
func TestLostNodesStayMembers(t *testing.T) {
	for name, initial := range map[string]int{"initialized with five": 5, "grown to five": 3} {
		t.Run(name, func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Nodes: initial, Shards: 1, Gateways: 1, Driver: true})
			requireMembers := func(want, absent int) {
				t.Helper()
				if m := w.maps.newest; len(m.Nodes) != want || len(m.AbsentNodes) != absent {
					t.Fatalf("the members are %v, and %v are absent; want %d and %d",
						m.Nodes, m.AbsentNodes, want, absent)
				}
			}
			finish := holdInEachShard(t, w)
			for range 5 - initial {
				w.addNode(0)
			}
			w.Run(11 * 60 * second)
			for _, n := range w.nodes[:2] {
				n.crash(true)
				n.dead = true
				w.Run(placement.DefaultReplaceAfter + 60*second)
				requireMembers(5, 0)
			}
			for replaced := 1; replaced <= 2; replaced++ {
				w.addNode(0)
				w.Run(120 * second)
				requireMembers(5, replaced)
			}
			finish()
		})
	}
}

var _ = sample.Add(TestAbsentNodeReturns)

// TestAbsentNodeReturns keeps a node away for longer than ReplaceAfter. It must stay a member until a spare has taken
// over its replicas. After its return, it must be able to replace another node.
func TestAbsentNodeReturns(t *testing.T) {
	for name, fail := range map[string]func(*World) (heal func()){
		"crash": func(w *World) func() {
			w.Crash(1)
			return func() { w.Restart(1) }
		},
		"partition": func(w *World) func() { return w.Cut(w.Node(1)) },
	} {
		t.Run(name, func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Nodes: 3, Shards: 2, Gateways: 2, Driver: true})
			awaitMember := func(id uint64, want bool) {
				t.Helper()
				if !w.Until(40*second, func() bool { return (placement.NodeByID(w.maps.newest, id) != nil) == want }) {
					t.Fatalf("the members are %v; want node %d among them: %v", w.maps.newest.Nodes, id, want)
				}
			}
			finish := holdInEachShard(t, w)
			heal := fail(w)
			w.Run(placement.DefaultReplaceAfter + 60*second)
			awaitMember(1, true)
			healSpare := w.CutLink(w.addNode(0).p.id, w.Node(1))
			awaitMember(1, false)
			healSpare()
			heal()
			awaitMember(1, true)
			w.Crash(2)
			awaitMember(2, false)
			w.Crash(3)
			w.Run(2 * defaultTTL)
			finish()
		})
	}
}
