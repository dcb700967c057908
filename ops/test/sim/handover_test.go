//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// terms sums the terms of all shards, and so counts their leader changes.
func (w *World) terms() (sum uint64) {
	for _, id := range w.allShards() {
		sum += w.term(id)
	}
	return sum
}

func (w *World) leads(node int) bool {
	return slices.ContainsFunc(w.allShards(), func(id shard.ID) bool { return w.Leader(id) == node })
}

// slowLinks adds a latency of d in both directions to the links from a node to all others.
func (w *World) slowLinks(node int, d Time) (heal func()) {
	var heals []func()
	for i := range w.nodes {
		if a, b := w.Node(node), w.Node(i+1); a != b {
			heals = append(heals, w.Slow(a, b, d), w.Slow(b, a, d))
		}
	}
	return func() {
		for _, f := range heals {
			f()
		}
	}
}

var impairments = []struct {
	name   string
	inject func(w *World, node int) (heal func())
}{
	{"full disk", func(w *World, node int) func() {
		w.nodes[node-1].disk.low = true
		return func() { w.nodes[node-1].disk.low = false }
	}},
	{"slow disk", func(w *World, node int) func() {
		w.nodes[node-1].disk.extra = 220 * ms
		return func() { w.nodes[node-1].disk.extra = 0 }
	}},
	{"slow links", func(w *World, node int) func() { return w.slowLinks(node, 300*ms) }},
}

// TestImpairedNodeLeadsNothing impairs the node of the placement driver, if there is one, and then a second node.
func TestImpairedNodeLeadsNothing(t *testing.T) {
	for _, f := range impairments {
		for _, driver := range []bool{true, false} {
			t.Run(fmt.Sprint(f.name, "/driver=", driver), func(t *testing.T) {
				w := scenario(t, Config{Seed: 1, Nodes: 5, Shards: 10, Driver: driver})
				w.Run(70 * second)
				s := w.AddClient().Open(10 * second)
				var held []*Grant
				for _, id := range w.lockShards() {
					held = append(held, w.Lock(s, exclusive(w.NameIn(id, 0), 0), 5*second))
				}
				first := w.Leader(0)
				var heals []func()
				for _, node := range []int{first, first%5 + 1} {
					heals = append(heals, f.inject(w, node))
					w.Run(8 * second)
					if w.leads(node) || w.leads(first) {
						t.Fatalf("node %d or %d still leads", first, node)
					}
				}
				if f.name != "slow disk" && w.Transfer(1, first) { // an admin may choose a node that is only slow
					t.Error("the impaired node accepted a transfer")
				}
				if w.Until(130*second, func() bool { return w.stats.Events%64 == 0 && w.leads(first) }) {
					t.Error("the impaired node leads again")
				}
				for _, g := range held {
					if !g.Protected() {
						t.Errorf("%s was lost", g.Req.Name)
					}
				}
				for _, heal := range heals {
					heal()
				}
				// The leaders stay packed where they are, so the recovered node leads again only after a transfer.
				w.Run(400 * second)
				if !w.Transfer(0, first) {
					t.Error("the node accepted no transfer after its recovery")
				}
				w.Run(8 * second)
				if !w.leads(first) {
					t.Error("the node gave up its leadership after its recovery")
				}
				end(t, w)
			})
		}
	}
}

// TestSlowerThanPeers injects faults that are far below every timeout.
func TestSlowerThanPeers(t *testing.T) {
	for name, inject := range map[string]func(*World){
		"disk":   func(w *World) { w.nodes[0].disk.extra = 50 * ms },
		"links":  func(w *World) { w.slowLinks(1, 25*ms) },
		"pauses": func(w *World) { w.Stutter(1, 140*ms, 20*ms) },
	} {
		t.Run(name, func(t *testing.T) {
			w := leaderPerNode(t, Config{Seed: 1, Nodes: 3})
			inject(w)
			w.Run(10 * second)
			for _, id := range w.allShards() {
				if w.Leader(id) <= 1 { // 0 if the leader is paused
					t.Errorf("no other node leads shard %d", id)
				}
			}
		})
	}
}

// TestNoHandoverAmongEquals impairs all nodes alike.
func TestNoHandoverAmongEquals(t *testing.T) {
	for _, f := range impairments {
		t.Run(f.name, func(t *testing.T) {
			w := leaderPerNode(t, Config{Seed: 1, Nodes: 3})
			w.Run(second)
			for node := 1; node <= 3; node++ {
				if f.name == "slow links" { // each link has two ends
					w.slowLinks(node, 150*ms)
				} else {
					f.inject(w, node)
				}
			}
			w.Run(5 * second)
			before := w.terms()
			w.Run(120 * second)
			if w.terms() != before {
				t.Errorf("%d leader changes", w.terms()-before)
			}
		})
	}
}

// TestIntermittentImpairment makes the disks of all nodes slow, each for a few seconds at a time.
func TestIntermittentImpairment(t *testing.T) {
	w := leaderPerNode(t, Config{Seed: 1, Nodes: 3})
	var before uint64
	for i := range 33 {
		if i == 3 {
			before = w.terms()
		}
		heal := impairments[1].inject(w, i%3+1)
		w.Run(3 * second)
		heal()
	}
	if w.terms() != before {
		t.Errorf("%d leader changes", w.terms()-before)
	}
}

// TestRelayedLeaderIsReplaced lets a leader reach its followers only through a fourth node, and the gateway reach only
// those followers. It would need two relays to reach the leader.
func TestRelayedLeaderIsReplaced(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 4, Replicas: 3, Shards: 1, Gateways: 1})
	held := w.Lock(w.AddClient().Open(10*second), exclusive("x", 0), 5*second)
	leader, voters := w.Leader(1), w.nodesOf(1)
	for n := 1; n <= len(w.nodes); n++ {
		if n != leader && slices.Contains(voters, n) {
			w.CutLink(w.Node(leader), w.Node(n))
		} else {
			w.CutLink(w.Gateway(1), w.Node(n))
		}
	}
	w.Run(20 * second)
	if !held.Protected() {
		t.Errorf("the hold was lost; node %d leads", w.Leader(1))
	}
}

// TestIntermittentRelay repeatedly cuts a leader's links to the other voters, whose disks are slow.
func TestIntermittentRelay(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 4, Replicas: 3})
	w.Run(2 * second)
	leader := w.Leader(1)
	others := slices.DeleteFunc(w.nodesOf(1), func(n int) bool { return n == leader })
	for _, n := range others {
		impairments[1].inject(w, n)
	}
	w.Run(5 * second)
	before := w.term(1)
	for range 3 {
		a, b := w.CutLink(w.Node(leader), w.Node(others[0])), w.CutLink(w.Node(leader), w.Node(others[1]))
		w.Run(5 * second)
		a()
		b()
		w.Run(4 * second)
	}
	if got := w.term(1) - before; got != 1 {
		t.Errorf("%d leader changes, want 1", got)
	}
}

// TestHandoverAvoidsDrainedNode also checks that acquires succeed from the moment at which the disk is full.
func TestHandoverAvoidsDrainedNode(t *testing.T) {
	w := leaderPerNode(t, Config{Seed: 1, Nodes: 3})
	w.faults.setNodeState(w.nodes[1], placementv1.NodeState_NODE_STATE_DRAINING)
	s := w.AddClient().Open(10 * second)
	for round := range 4 {
		if !w.Transfer(1, 1) {
			t.Fatal("the transfer failed")
		}
		w.Run(2 * second)
		heal := impairments[0].inject(w, 1)
		if g := w.Lock(s, exclusive(w.NameIn(1, round), 0), 500*ms); g.State != Held {
			t.Errorf("the acquire is in state %d", g.State)
		}
		w.Run(second)
		if w.Leader(1) != 3 {
			t.Errorf("node %d leads, want 3", w.Leader(1))
		}
		heal()
		w.Run(second)
	}
}

// TestSlowMajority slows all links of a leader to the other nodes, suddenly or gradually. The other voters must take
// over and remain undisturbed.
func TestSlowMajority(t *testing.T) {
	for seed, d := range []Time{400 * ms, 700 * ms, 1200 * ms, 2 * second, 4 * second} {
		for _, steps := range []Time{1, 10} {
			t.Run(fmt.Sprint(d, "/", int(steps), " steps"), func(t *testing.T) {
				w := leaderPerNode(t, Config{Seed: uint64(seed), Nodes: 3, Embedded: true})
				s := w.clientOf(w.gws[1]).Open(10 * second)
				g := w.Lock(s, exclusive(w.NameIn(1, 0), 0), 5*second)
				w.Run(w.upTo(4 * second))
				for range steps {
					w.slowLinks(1, d/steps)
					w.Run(300 * ms)
				}
				w.Run(7 * second)
				before := w.terms()
				w.Run(30 * second)
				if w.leads(1) || w.terms() != before || !g.Protected() {
					t.Errorf("still leads: %v; %d leader changes; hold kept: %v; %v",
						w.leads(1), w.terms()-before, g.Protected(), w.problems)
				}
			})
		}
	}
}

// TestIsolatedLeaderWithoutTransferee lets a leader reach only one follower, which receives its heartbeats but cannot
// catch up. The leader must go if that follower reaches the third voter, and otherwise keep renewing.
func TestIsolatedLeaderWithoutTransferee(t *testing.T) {
	for _, replaceable := range []bool{true, false} {
		t.Run(fmt.Sprint("replaceable=", replaceable), func(t *testing.T) {
			w := leaderPerNode(t, Config{Seed: 1, Nodes: 3, Gateways: 1})
			s := w.AddClient().Open(10 * second)
			held := w.Lock(s, exclusive(w.NameIn(1, 0), 0), 5*second)
			w.Crash(2)
			for i := range 50 { // their entries are sent to node 2 in one frame
				w.Lock(s, exclusive(w.NameIn(1, 1+i), 0), 5*second)
			}
			w.Run(3 * second)
			heals := []func(){w.DropLarge(w.Node(1), w.Node(2))}
			w.Restart(2)
			if !w.Until(5*second, w.nodes[1].running) {
				t.Fatal("node 2 did not start")
			}
			w.Run(500 * ms) // too short for a relay to replace the link
			heals = append(heals, w.CutLink(w.Node(1), w.Node(3)))
			if !replaceable {
				heals = append(heals, w.CutLink(w.Node(2), w.Node(3)))
			}
			w.Run(12 * second)
			if l := w.Leader(1); l == 0 || (l != 1) != replaceable || !held.Protected() {
				t.Fatalf("node %d leads; hold kept: %v", l, held.Protected())
			}
			for _, heal := range heals {
				heal()
			}
			end(t, w)
		})
	}
}

// TestSlowCandidateIsIgnored lets a shard lose its leader repeatedly while one voter is behind slow links.
func TestSlowCandidateIsIgnored(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 5, Shards: 8})
	w.slowLinks(1, 300*ms)
	for range 12 {
		w.Run(10 * second)
		victim := w.Leader(1)
		w.nodes[victim-1].crash(false)
		if w.Until(6*second, func() bool { return w.leads(1) }) {
			t.Fatal("the node behind slow links won an election")
		}
		w.Restart(victim)
	}
}

// TestNewReplicaBehindFailedLink decommissions a node while the only other candidate has no link to any leader.
func TestNewReplicaBehindFailedLink(t *testing.T) {
	for _, f := range linkFaults {
		t.Run(f.name, func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Nodes: 3, Driver: true})
			fresh := w.addNode(0)
			if !w.Until(10*second, fresh.running) || !w.Transfer(0, 1) || !w.Transfer(1, 1) {
				t.Fatal("the setup failed")
			}
			heal := f.inject(w, w.Node(1), fresh.p.id)
			w.faults.setNodeState(w.nodes[1], placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
			if !w.Until(60*second, func() bool { return len(w.maps.newest.Nodes) == 3 }) {
				t.Fatal("the node was not removed:", w.final.pendingPlacement())
			}
			heal()
			end(t, w)
		})
	}
}

// TestShrinkAndRegrow stops nodes until three remain, then one more, and restarts them all.
func TestShrinkAndRegrow(t *testing.T) {
	for name, c := range map[string]struct {
		Config
		lost [][]int // in turn
	}{
		"5 to 3":      {Config{Nodes: 5}, [][]int{{4, 5}}},
		"5 to 4 to 3": {Config{Nodes: 5}, [][]int{{5}, {4}}},
		"7 to 5 to 3": {Config{Nodes: 7}, [][]int{{6, 7}, {4, 5}}},
		"five zones":  {Config{Nodes: 5, Zones: 5}, [][]int{{4, 5}}},
		"large zone":  {Config{Nodes: 6, Zones: 5}, [][]int{{5, 6}, {4}}},
	} {
		t.Run(name, func(t *testing.T) {
			c.Seed, c.Shards, c.Driver, c.ReplaceAfter, c.Gateways = 1, 2, true, 10*second, 2
			w := scenario(t, c.Config)
			s := w.AddClient().Open(20 * second)
			g := w.Lock(s, exclusive("x", 0), 5*second)
			expectVoters := func(want func(nodes []int) bool) {
				t.Helper()
				if !w.Until(150*second, func() bool {
					return len(w.maps.newest.Operators) == 0 &&
						!slices.ContainsFunc(w.allShards(), func(id shard.ID) bool { return !want(w.nodesOf(id)) })
				}) {
					t.Fatalf("the shards are on %v and %v", w.nodesOf(0), w.nodesOf(1))
				}
			}
			for _, nodes := range c.lost {
				for _, n := range nodes {
					w.Crash(n)
				}
				expectVoters(func(on []int) bool {
					return !slices.ContainsFunc(nodes, func(n int) bool { return slices.Contains(on, n) })
				})
			}
			w.Crash(3)
			w.Run(60 * second)
			expectVoters(func(on []int) bool { return len(on) == 3 })
			if w.Lock(s, exclusive("y", 0), 5*second).State != Held {
				t.Fatal("two of three nodes grant no lock")
			}
			for _, n := range w.nodes {
				if !n.p.up {
					n.restart()
				}
			}
			expectVoters(func(on []int) bool { return len(on) == 5 })
			if !g.Protected() {
				t.Error("the hold was lost")
			}
			end(t, w)
		})
	}
}
