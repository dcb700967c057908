package peertable

import (
	"cmp"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

const (
	// ProbeInterval is the length of a round of probes. A probe is missed unless it is answered within its round.
	ProbeInterval = 500 * time.Millisecond
	// ProbeTimeout is how long the caller should wait for the answer to a probe.
	ProbeTimeout = silentRounds * ProbeInterval
	// silentRounds is the age of the newest answered probe at which a path counts as failed.
	silentRounds = 4
	// historyRounds is how long a missed probe and a node's state count.
	historyRounds = 10
)

// Node identifies a node. Relays in the region of their target are tried first.
type Node struct {
	ID     uint64
	Region string
}

// Probe is a request that Node must answer. It is sent through the relay Via, or directly if that is 0.
type Probe struct {
	Node, Via uint64
	// Padded requires the probe and its answer to fill a packet each, so that a link that drops only large packets
	// fails like any other. Padding is most of a probe's cost, so a link without a recent miss is tested in this way
	// only once per ProbeTimeout.
	Padded bool

	round uint64
	sent  time.Duration
}

// Table is one process's record of all other nodes. Times are readings of a monotonic clock. It is not safe for
// concurrent use.
type Table struct {
	onChange func(node, via uint64)
	round    uint64
	peers    []*peer // sorted by ID
}

type peer struct {
	Node
	route
	link   link
	record record
	// heard is the newest round that was answered on any path, and state came with that answer.
	heard uint64
	state *nodev1.PeerState
	// missed has a bit for each of the last historyRounds whose direct probe was missed. The lowest is the newest.
	missed uint32
}

// New returns an empty table. Its methods call onChange whenever a node's path changes; onChange must not call them.
func New(onChange func(node, via uint64)) *Table { return &Table{onChange: onChange} }

// SetNodes replaces the set of nodes, which must not include the caller's own. New nodes start on the direct path.
func (t *Table) SetNodes(now time.Duration, nodes []Node) {
	peers := make([]*peer, len(nodes))
	for i, n := range nodes {
		peers[i] = t.find(n.ID)
		if peers[i] == nil {
			peers[i] = &peer{
				Node: n, route: route{current: t.round, direct: t.round}, heard: t.round,
				link: link{answeredAt: now, beaconAt: now}, record: newRecord(),
			}
		}
	}
	slices.SortFunc(peers, func(a, b *peer) int { return cmp.Compare(a.ID, b.ID) })
	t.peers = peers
	for _, n := range peers {
		if n.via != 0 && t.find(n.via) == nil {
			t.switchTo(n, 0, n.direct)
		}
	}
}

func (t *Table) find(id uint64) *peer {
	i, ok := slices.BinarySearchFunc(t.peers, id, func(n *peer, id uint64) int { return cmp.Compare(n.ID, id) })
	if !ok {
		return nil
	}
	return t.peers[i]
}

// Silent reports whether a node has answered on no path for ProbeTimeout.
func (t *Table) Silent(id uint64) bool {
	n := t.find(id)
	return n != nil && !t.recent(n.heard)
}

func (t *Table) recent(round uint64) bool { return t.round-round < silentRounds }

// Tick starts a round and returns its probes.
func (t *Table) Tick(now time.Duration) []Probe {
	t.round++
	probes := make([]Probe, 0, len(t.peers))
	for _, n := range t.peers {
		n.missed = n.missed << 1 & (1<<historyRounds - 1)
		if n.direct+1 < t.round {
			n.missed |= 1
		}
		n.record.add(n.missed&1 != 0 || waits(n.state), &n.link)
		t.maybeReturn(n)
		padded := n.missed != 0 || t.round%silentRounds == 1
		probes = append(probes, Probe{Node: n.ID, Padded: padded, round: t.round, sent: now})
		for _, via := range t.relaysToProbe(n) {
			probes = append(probes, Probe{Node: n.ID, Via: via, Padded: true, round: t.round, sent: now})
		}
	}
	return probes
}

// Answered records the answer to a probe. state may be nil, and must not be modified afterwards.
func (t *Table) Answered(now time.Duration, p Probe, state *nodev1.PeerState) {
	n := t.find(p.Node)
	if n == nil || p.Via != 0 && t.find(p.Via) == nil {
		return
	}
	if state.GetNode() != n.ID { // another node may have taken over the address
		state = nil
	}
	if p.round >= n.heard {
		if state.GetProcess() != n.state.GetProcess() {
			n.missed &= 1 // older misses say nothing about this process, but the next probes must still be padded
			n.record = newRecord()
		}
		n.heard, n.state = p.round, state
	}
	if p.Via == 0 {
		n.direct = max(n.direct, p.round)
		n.link.onAnswer(now, now-p.sent)
	}
	t.comparePaths(n, p)
}
