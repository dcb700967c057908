package exchange

import (
	"maps"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// Leaders is a node's view of the leaders of the shards that it hosts.
type Leaders map[shard.ID]worker.LeaderChange

// NewLeaders returns the view of a starting node. It omits uninitialized replicas: no leader may contact them for a
// long time, and they must not make the node unready.
func NewLeaders(replicas []worker.Replica) Leaders {
	l := Leaders{}
	for _, r := range replicas {
		if r.State.Base.Index != 0 {
			l[r.Shard] = worker.LeaderChange{Shard: r.Shard}
		}
	}
	return l
}

// Update applies a worker's leader changes and returns the hints to send to all gateways.
func (l Leaders) Update(changes []worker.LeaderChange) (hints []*nodev1.LeaderHint) {
	for _, c := range changes {
		if c.Gone {
			delete(l, c.Shard)
		} else {
			l[c.Shard], hints = c, append(hints, hintOf(c))
		}
	}
	return hints
}

// Hints returns a hint for every shard, in shard order, for a newly connected gateway.
func (l Leaders) Hints() (hints []*nodev1.LeaderHint) {
	for _, id := range slices.Sorted(maps.Keys(l)) {
		hints = append(hints, hintOf(l[id]))
	}
	return hints
}

// Counts returns the number of lock shards on this node (hosted) and how many of those have a known leader
// (withLeader). readyLeaders counts the shards, including the meta shard, whose leader is on this node and ready.
func (l Leaders) Counts() (hosted, withLeader, readyLeaders int) {
	for id, c := range l {
		if id != 0 {
			hosted++
			if c.Leader != 0 {
				withLeader++
			}
		}
		if c.Ready {
			readyLeaders++
		}
	}
	return hosted, withLeader, readyLeaders
}

func hintOf(c worker.LeaderChange) *nodev1.LeaderHint {
	return &nodev1.LeaderHint{Shard: uint32(c.Shard), Term: c.Term, Node: uint64(c.Leader)}
}

// MetaTerm returns the term in which this node is the ready leader of the meta shard, or 0.
func (l Leaders) MetaTerm() uint64 {
	if !l[0].Ready {
		return 0
	}
	return l[0].Term
}
