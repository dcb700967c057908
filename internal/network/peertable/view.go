package peertable

import (
	"cmp"
	"math/bits"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// lateMisses is the number of misses within historyRounds that makes a node late. They need not be consecutive, because
// a lossy link answers some probes. A single interruption must outlast an election timeout to cause that many.
const lateMisses = 3

// saturatedShare is the share of a node's CPUs from which the node's own work explains its pauses. The share is high
// because a leader that exceeds it is not excluded for lost packets either.
const saturatedShare = 0.8

// View has the recent states of a node and of the peers that it hears. Each state lists the probes that others have
// missed, so all nodes that hear each other reach the same verdicts within a round.
//
// A View is immutable. The zero value knows no node, and excludes none.
type View struct {
	states []*nodev1.PeerState // sorted by node ID
	// suspects has the nodes with a late link or a stalled disk.
	suspects    []uint64
	lowOnMemory bool
}

// View fills in the lists of self, which is the state of the caller's own node, and returns a view with it. self must
// not be modified afterwards.
func (t *Table) View(self *nodev1.PeerState) View {
	states := append(make([]*nodev1.PeerState, 0, len(t.peers)+1), self)
	for _, n := range t.peers {
		if n.missed != 0 {
			self.Missed = append(self.Missed, n.ID)
		}
		if bits.OnesCount32(n.missed) >= lateMisses {
			self.Late = append(self.Late, n.ID)
		}
		if n.state != nil && t.round-n.heard < historyRounds {
			states = append(states, n.state)
		}
	}
	return NewView(states)
}

// NewView returns a view of the states of distinct nodes, and takes ownership of them.
func NewView(states []*nodev1.PeerState) View {
	slices.SortFunc(states, func(a, b *nodev1.PeerState) int { return compareNode(a, b.Node) })
	v := View{states: states}
	for _, s := range states {
		v.suspects = append(v.suspects, s.Late...)
		if s.DiskStalled || slices.ContainsFunc(s.Late, func(other uint64) bool { return v.State(other) != nil }) {
			v.suspects = append(v.suspects, s.Node)
		}
		v.lowOnMemory = v.lowOnMemory || s.Memory != nil
	}
	slices.Sort(v.suspects)
	v.suspects = slices.Compact(v.suspects)
	return v
}

func compareNode(s *nodev1.PeerState, node uint64) int { return cmp.Compare(s.Node, node) }

// State returns the state of a node, which the caller must not modify, or nil if it is unknown.
func (v *View) State(node uint64) *nodev1.PeerState {
	if i, ok := slices.BinarySearchFunc(v.states, node, compareNode); ok {
		return v.states[i]
	}
	return nil
}

// LowOnMemory reports whether any node is under memory pressure.
func (v *View) LowOnMemory() bool { return v.lowOnMemory }

// Suspected reports whether there is any evidence against a node. It is a cheap precondition of [View.Excludes].
func (v *View) Suspected(node uint64) bool { return slices.Contains(v.suspects, node) }

// late reports whether either end calls a link late. Each end probes on its own connection, of which one can work
// for a while despite heavy loss. The link to a voter is no evidence against a node if the voter is not heard, or if
// the node's work would saturate the voter too.
func (v *View) late(node, voter uint64) bool {
	n, s := v.State(node), v.State(voter)
	return s != nil && (slices.Contains(s.Late, node) || slices.Contains(n.GetLate(), voter)) && !saturates(n, s)
}

// saturates reports whether a node pauses under work that needs nearly all CPUs of a voter. A leader has more work than
// its followers, so an overload can make only the leader late, and would make each successor late in its turn.
func saturates(node, voter *nodev1.PeerState) bool {
	return voter.Cores > 0 && node.GetPausedCores() > saturatedShare*voter.Cores
}

// Waits reports whether a node says that it cannot promptly store an entry or a vote.
func (v *View) Waits(node uint64) bool { return waits(v.State(node)) }

func waits(s *nodev1.PeerState) bool {
	return s.GetDiskStalled() || s.GetDelayUs() >= uint64(ProbeInterval.Microseconds())
}

// timely reports whether two nodes have missed none of each other's recent probes, and neither waits.
func (v *View) timely(a, b uint64) bool {
	prompt := func(node, other uint64) bool {
		s := v.State(node)
		return s != nil && !slices.Contains(s.Missed, other) && !v.Waits(node)
	}
	return prompt(a, b) && prompt(b, a)
}

// Replaceable reports whether a voter has timely links to a majority that does not include the given node.
func (v *View) Replaceable(node uint64, voters []uint64) bool {
	return slices.ContainsFunc(voters, func(successor uint64) bool {
		return successor != node &&
			majority(voters, func(voter uint64) bool { return voter != node && v.timely(successor, voter) })
	})
}

// Excludes reports whether a node must not lead the shard whose voters are on the given nodes: it has a late link to
// a voter and no timely majority, but another voter has one. Neither one failed link nor a fault that affects all
// nodes therefore excludes any node. An overload that a successor would have too excludes no node either, once the
// node has reported its CPU use.
func (v *View) Excludes(node uint64, voters []uint64) bool {
	late := v.State(node).GetDiskStalled() ||
		slices.ContainsFunc(voters, func(voter uint64) bool { return v.late(node, voter) })
	return late && !majority(voters, func(voter uint64) bool { return v.timely(node, voter) }) &&
		v.Replaceable(node, voters)
}

func majority(voters []uint64, counts func(uint64) bool) bool {
	n := 0
	for _, voter := range voters {
		if counts(voter) {
			n++
		}
	}
	return n > len(voters)/2
}
