package peertable

import "slices"

const (
	// returnRounds is how long the direct path must keep up before it is used again. It bounds the stream resets that
	// an intermittent link can cause.
	returnRounds = 20
	// relaysPerRound bounds the probes that a dead node causes.
	relaysPerRound = 4
)

// route is the choice of the path to a node. For example, if only the link between A and B fails, A's probes of B are
// still answered through C, so A sends its calls to B through C. That takes three rounds and an RTT.
type route struct {
	via uint64 // see Table.Via
	// The newest rounds that were answered on the path in use, and on the direct path.
	current, direct uint64
	// challenger is the path that overtook the one in use during round challengedAt, unless that is 0.
	challenger, challengedAt uint64
	nextRelay                int // position in the rotation of relays
	steady                   int // consecutive rounds in which the direct path kept up with the relay
}

// Via returns the ID of a node's relay, or 0 for the direct path. An unknown node is reached directly.
func (t *Table) Via(id uint64) uint64 {
	if n := t.find(id); n != nil {
		return n.via
	}
	return 0
}

// maybeReturn goes back to the direct path once that has kept up. It must be called at the start of every round.
func (t *Table) maybeReturn(n *peer) {
	n.steady++
	if n.via == 0 || n.direct < n.current || !t.recent(n.direct) {
		n.steady = 0
	} else if n.steady >= returnRounds {
		t.switchTo(n, 0, n.direct)
	}
}

// relaysToProbe returns the relay in use and, if its path missed the previous round, the next few alternatives.
func (t *Table) relaysToProbe(n *peer) (relays []uint64) {
	add := func(via uint64) {
		if t.find(via) != nil && !slices.Contains(relays, via) {
			relays = append(relays, via)
		}
	}
	add(n.via)
	if n.current+1 >= t.round {
		n.nextRelay = 0
		return relays
	}
	if n.challengedAt != 0 {
		add(n.challenger)
	}
	var candidates []uint64
	for _, near := range []bool{true, false} {
		for _, r := range t.peers {
			if r != n && (r.Region == n.Region) == near && t.recent(r.direct) {
				candidates = append(candidates, r.ID)
			}
		}
	}
	for range min(relaysPerRound, len(candidates)) {
		add(candidates[n.nextRelay%len(candidates)])
		n.nextRelay++
	}
	return relays
}

// comparePaths switches to the path of an answered probe if that has overtaken the one in use twice.
func (t *Table) comparePaths(n *peer, p Probe) {
	switch {
	case p.Via == n.via:
		n.current = max(n.current, p.round)
		if n.current >= n.challengedAt {
			n.challengedAt = 0
		}
	case p.round <= n.current+1: // not ahead by a whole round
	case n.challengedAt == 0:
		// One answer proves nothing: when a process resumes after a pause, its answers on all paths race.
		n.challenger, n.challengedAt = p.Via, t.round
	case p.round > n.challengedAt:
		t.switchTo(n, p.Via, p.round)
	}
}

func (t *Table) switchTo(n *peer, via, answered uint64) {
	n.via, n.current, n.challengedAt, n.steady = via, answered, 0, 0
	t.onChange(n.ID, via)
}
