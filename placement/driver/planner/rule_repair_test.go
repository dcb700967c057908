package planner

import (
	"fmt"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// TestEvenShardIsRepaired checks that a dead replica of a shard with an even replica count is removed rather
// than swapped, which the map would reject.
func TestEvenShardIsRepaired(t *testing.T) {
	c := cluster{nodes: 4, shards: 1}
	s := c.state(t, 0).Map.Shards[1]
	var swap *placementv1.BeginMoveCommand // nodes 1 and 4 are in one zone
	for _, r := range s.Replicas {
		if r.Node == 1 || r.Node == 4 {
			swap = &placementv1.BeginMoveCommand{
				Shard: 1, Leave: []uint64{r.Id}, Join: []uint64{5 - r.Node}, Actor: "ann",
			}
		}
	}
	c.silent = map[uint64]time.Duration{2: 0}
	c.lead = func(*placementv1.Shard) uint64 { return 3 }
	p := c.state(t, 2*time.Minute, balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 10_000}), swap,
		&placementv1.EndMoveCommand{Operator: 1})
	for _, m := range Make(p).Moves {
		if m.Shard == 1 {
			if len(m.Leave) != 1 || len(m.Join) != 0 || placement.ReplicaByID(p.Map.Shards[1], m.Leave[0]).Node != 2 {
				t.Fatalf("got %+v", m.BeginMoveCommand)
			}
			return
		}
	}
	t.Fatalf("nothing is planned for %v", p.Map.Shards[1])
}

// TestRepairForStoppingNode silences node 1 for less than the delay of an urgent repair.
func TestRepairForStoppingNode(t *testing.T) {
	const now = 16 * time.Second
	for _, tc := range []struct {
		name    string
		silent  map[uint64]time.Duration
		awaited []uint64 // by node 2
		want    bool
	}{
		{"no node waits", map[uint64]time.Duration{1: 0}, nil, false},
		{"a node waits", map[uint64]time.Duration{1: 0}, []uint64{1}, true},
		{"a node waits for another", map[uint64]time.Duration{1: 0}, []uint64{4, 99}, false},
		{"the awaited node may be restarting", map[uint64]time.Duration{1: now - 6*time.Second}, []uint64{1}, false},
		{"the waiting node has exited", map[uint64]time.Duration{1: 0, 2: now / 2}, []uint64{1}, true},
	} {
		c := cluster{nodes: 4, shards: 4, silent: tc.silent, awaited: map[uint64][]uint64{2: tc.awaited}}
		c.lead = func(*placementv1.Shard) uint64 { return 3 }
		if moves := Make(c.state(t, now)).Moves; len(moves) > 0 != tc.want {
			t.Errorf("%s: got %+v", tc.name, moves)
		}
	}
}

// TestStopWhileRegionIsDown has a voter in each of three regions. One is lost, and another waits to stop.
func TestStopWhileRegionIsDown(t *testing.T) {
	c := cluster{nodes: 4, shards: 1, silent: map[uint64]time.Duration{1: 0}, awaited: map[uint64][]uint64{2: {1}}}
	c.lead = func(*placementv1.Shard) uint64 { return 3 }
	m := c.state(t, 0).Map
	m.Nodes[1].Region, m.Nodes[2].Region, m.Nodes[3].Region = "us", "ap", "us"
	m.Pins[0].SurvivesRegion, m.Shards[1].SurvivesRegion = true, true
	for i, r := range m.Shards[1].Replicas {
		r.Node = uint64(i + 1)
	}
	moves := Make(c.watch(t, m, 2*time.Minute)).Moves
	i := slices.IndexFunc(moves, func(m Move) bool { return m.Shard == 1 })
	if i < 0 || moves[i].Leave[0] != m.Shards[1].Replicas[1].Id || moves[i].Join[0] != 4 {
		t.Errorf("got %+v, want a move from node 2 to node 4", moves)
	}
	c.silent[2] = time.Minute
	moves = Make(c.watch(t, m, 2*time.Minute)).Moves
	if slices.ContainsFunc(moves, func(m Move) bool { return m.Shard == 1 }) {
		t.Errorf("after node 2 has stopped: got %+v", moves)
	}
}

// TestShrinkKeepsNoLeavingNode has a node that is about to exit, and that has counted on all five voters for that.
func TestShrinkKeepsNoLeavingNode(t *testing.T) {
	p := cluster{nodes: 5, shards: 1}.state(t, 2*time.Minute, balanceUpdate(&placementv1.Balance{Replicas: 3}))
	before := len(Make(p).Moves)
	p.Loads.Node(3).Report.Impairment = uint32(load.Stopping) // the only node of its zone
	if after := len(Make(p).Moves); before == 0 || after > 0 {
		t.Errorf("%d shards shrink before the node leaves, and %d while it does", before, after)
	}
}

func TestNoLeaderForNodeLowOnMemory(t *testing.T) {
	c := cluster{nodes: 3, shards: 6, capacity: 6000}
	c.lead = func(*placementv1.Shard) uint64 { return 3 }
	c.rate = func(uint32) float64 { return 1000 }
	p := c.state(t, 10*time.Minute)
	before := len(Make(p).Transfers)
	p.Loads.Node(1).Report.LowOnMemory = true
	p.Loads.Node(2).Report.LowOnMemory = true
	if after := len(Make(p).Transfers); before == 0 || after > 0 {
		t.Errorf("%d leaders move to nodes with enough memory, and %d to nodes without", before, after)
	}
}

func TestNoReplicaForNodeLowOnMemory(t *testing.T) {
	c := cluster{nodes: 4, shards: 4, silent: map[uint64]time.Duration{1: 0}}
	c.lead = func(*placementv1.Shard) uint64 { return 3 }
	joins := func() (n int) {
		p := c.state(t, 2*time.Minute, balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 10_000}))
		for _, m := range Make(p).Moves {
			n += len(m.Join)
		}
		return n
	}
	before := joins()
	c.lowOnMemory = true
	if after := joins(); before == 0 || after > 0 {
		t.Errorf("%d replicas are added with enough memory, and %d without", before, after)
	}
}

// TestMetaShardSpansAddedRegion adds a second region, which could not be promoted without a replica of the meta shard.
func TestMetaShardSpansAddedRegion(t *testing.T) {
	for nodes, zones := range map[int][]string{3: {"", "", ""}, 5: {"a", "b", "c"}} {
		c := cluster{nodes: nodes, shards: 1}
		m := c.state(t, 0).Map
		for i, zone := range zones {
			m.Nodes[i].Zone = zone
			m.Nodes = append(m.Nodes, &placementv1.Node{
				Id: m.NextNodeId, Name: fmt.Sprint("u", i), Region: "us", Zone: zone, State: m.Nodes[0].State,
			})
			m.NextNodeId++
		}
		moved := 0
		for ; moved < nodes; moved++ {
			moves := Make(c.watch(t, m, 2*time.Minute)).Moves
			if len(moves) == 0 {
				break
			}
			if len(moves) > 1 || moves[0].Shard != 0 || placement.NodeByID(m, moves[0].Join[0]).Region != "us" {
				t.Fatalf("%d nodes: got %+v", nodes, moves)
			}
			placement.ReplicaByID(m.Shards[0], moves[0].Leave[0]).Node = moves[0].Join[0]
		}
		if moved != nodes/2 {
			t.Errorf("%d of %d replicas moved to the new region, want %d", moved, nodes, nodes/2)
		}
	}
}

// The meta shard's quorum would depend on the new region if a live replica moved there while another replica is down.
func TestMetaShardKeepsLiveReplicasWhileOneIsDown(t *testing.T) {
	for _, down := range []uint64{2, 3} {
		c := cluster{nodes: 3, shards: 1, silent: map[uint64]time.Duration{down: 110 * time.Second}}
		c.lead = func(*placementv1.Shard) uint64 { return 1 }
		m := c.state(t, 0).Map
		m.Nodes = append(m.Nodes, &placementv1.Node{Id: m.NextNodeId, Name: "u", Region: "us", State: m.Nodes[0].State})
		m.NextNodeId++
		moves := Make(c.watch(t, m, 2*time.Minute)).Moves
		if len(moves) != 1 || placement.ReplicaByID(m.Shards[0], moves[0].Leave[0]).Node != down {
			t.Errorf("got %+v, want only the replica of node %d to move", moves, down)
		}
	}
}

// TestShrinkNeedsLeadersAgreement silences two of five nodes, which at first only the placement driver misses.
func TestShrinkNeedsLeadersAgreement(t *testing.T) {
	c := cluster{nodes: 5, shards: 1, silent: map[uint64]time.Duration{4: 0, 5: 0}, silentReplicate: true}
	c.lead = func(*placementv1.Shard) uint64 { return 3 }
	plan := func() []Move {
		return Make(c.state(t, 2*time.Minute, balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 10_000}))).Moves
	}
	if moves := plan(); len(moves) > 0 {
		t.Errorf("while the leaders replicate to all nodes: got %+v", moves)
	}
	c.silentReplicate = false
	if moves := plan(); len(moves) != 2 || len(moves[0].Leave) != 2 || len(moves[1].Leave) != 2 {
		t.Errorf("got %+v, want both shards to drop two replicas", moves)
	}
}
