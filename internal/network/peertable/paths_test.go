package peertable

import (
	"maps"
	"slices"
	"testing"
)

const lost = -1

// network answers the probes of a table after a number of rounds, which depends on the path to node 1.
type network struct {
	*Table
	due     map[uint64][]Probe // by round
	changes []uint64
	probes  int // of node 1 in the last round
}

func newNetwork(nodes int) *network {
	n := &network{due: map[uint64][]Probe{}}
	n.Table = New(func(_, via uint64) { n.changes = append(n.changes, via) })
	var all []Node
	for id := range uint64(nodes) {
		all = append(all, Node{ID: id + 1, Region: []string{"eu", "us", "ap"}[id%3]})
	}
	n.SetNodes(0, all)
	return n
}

// run performs rounds in which the given paths to node 1 have delays, and all other paths have the delay others.
func (n *network) run(rounds int, delays map[uint64]int, others int) {
	for range rounds {
		n.probes = 0
		for _, p := range n.Tick(0) {
			d, ok := delays[p.Via]
			if p.Node != 1 {
				d = 0
			} else {
				n.probes++
				if !ok {
					d = others
				}
			}
			if d != lost {
				n.due[n.round+uint64(d)] = append(n.due[n.round+uint64(d)], p)
			}
		}
		for _, p := range slices.Backward(n.due[n.round]) { // relays win all races
			n.Answered(0, p, nil)
		}
	}
}

func (n *network) expect(t *testing.T, when string, want ...uint64) {
	t.Helper()
	if !slices.Equal(n.changes, want) {
		t.Fatalf("%s: the path changed to %v, want %v", when, n.changes, want)
	}
	n.changes = nil
}

func TestBypassAndReturn(t *testing.T) {
	for _, fault := range []map[uint64]int{{0: lost}, {0: 2}} {
		n := newNetwork(2)
		n.run(5, nil, 0)
		n.run(3, fault, 0)
		n.expect(t, "during the fault", 2)
		for range 5 {
			n.run(returnRounds-1, nil, 0)
			n.run(2, fault, 0)
		}
		n.expect(t, "while the link is intermittent")
		n.run(returnRounds+1, nil, 0)
		n.expect(t, "after the fault", 0)
	}
}

func TestSlowNodeKeepsItsPath(t *testing.T) {
	n := newNetwork(5)
	n.run(50, nil, 2)
	n.run(5, nil, 0)
	for left := 2; left >= 0; left-- { // a pause, after which all answers arrive at once
		n.run(1, nil, left)
	}
	n.run(5, nil, 0)
	n.expect(t, "with equal delays")
}

func TestDeadNodeCostsFewProbes(t *testing.T) {
	n := newNetwork(100)
	n.run(20, nil, lost)
	if !n.Silent(1) || n.probes != 1+relaysPerRound {
		t.Errorf("while the node is down: silent is %t, with %d probes per round", n.Silent(1), n.probes)
	}
	n.run(5, nil, 0)
	n.expect(t, "after its restart")
	if n.Silent(1) {
		t.Error("the node is silent after its restart")
	}
}

func TestFindsTheOnlyRelay(t *testing.T) {
	for via := uint64(2); via <= 13; via++ {
		n := newNetwork(13)
		n.run(2+12/relaysPerRound, map[uint64]int{via: 0}, lost)
		if got := n.Via(1); got != via {
			t.Errorf("the relay is %d, want %d", got, via)
		}
	}
}

func TestPrefersRelayInTargetRegion(t *testing.T) {
	n := newNetwork(30)
	n.run(3, map[uint64]int{0: lost}, 0)
	if via := n.Via(1); via%3 != 1 {
		t.Errorf("the relay is node %d", via)
	}
}

func TestRelayLeavesTheMap(t *testing.T) {
	n := newNetwork(2)
	n.run(3, map[uint64]int{0: lost}, 0)
	n.SetNodes(0, []Node{{ID: 1}})
	for _, round := range slices.Sorted(maps.Keys(n.due)) {
		for _, p := range n.due[round] {
			n.Answered(0, p, nil)
		}
	}
	n.expect(t, "after the removal", 2, 0)
}
