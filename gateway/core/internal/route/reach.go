package route

import "github.com/mortise-lock/mortise/placement/relay/paths"

// SetPath records how a node is reached.
func (d *Dispatcher) SetPath(node uint64, p paths.Path) {
	d.Version++
	if d.impaired[node] = p; p == (paths.Path{}) {
		delete(d.impaired, node)
	}
}

// Impaired reports whether any node is relayed or silent. Otherwise no shard is cut off.
func (d *Dispatcher) Impaired() bool { return len(d.impaired) > 0 }

// silent reports whether a node answers neither probes nor requests. Probes alone also time out under overload.
func (d *Dispatcher) silent(node uint64) bool {
	return d.impaired[node].Silent && (d.nodes[node] == nil || d.timers.Now >= d.nodes[node].activeUntil)
}

// CutOff reports whether another gateway may serve the shard although this one cannot: it reaches no leader, and no
// quorum of the voters directly. A gateway that does reach a quorum has a relay to any leader, because quorums
// intersect. An election therefore does not count, nor does overload while the leader responds.
func (s *Shard) CutOff() bool {
	if !s.d.Impaired() || s.LeaderID != 0 && !s.d.silent(s.LeaderID) {
		return false
	}
	direct := 0
	for _, node := range s.Voters {
		// Responses do not count here: a node that is too slow for probes is never chosen as a relay.
		if s.d.impaired[node] == (paths.Path{}) {
			direct++
		}
	}
	return 2*direct <= len(s.Voters)
}
