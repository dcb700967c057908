package health

import (
	"maps"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// SettleTime is the uptime from which a node's links are judged. Until then its peers may still be reconnecting.
const SettleTime = 10 * time.Second

// pair holds the IDs of two nodes in ascending order.
type pair [2]uint64

func pairOf(a, b uint64) pair { return pair{min(a, b), max(a, b)} }

// findFailedLinks fills in c.failedLinks and c.soleRelays.
func (c *Cluster) findFailedLinks() {
	settled := func(id uint64) bool {
		return c.nodes[id].GetReachable() && time.Duration(c.nodes[id].UptimeMs)*time.Millisecond >= SettleTime
	}
	failed := map[pair]bool{}
	for _, n := range c.m.Nodes {
		for _, l := range c.nodes[n.Id].GetLinks() {
			if l.Failure != placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED && settled(n.Id) && settled(l.Node) {
				failed[pairOf(n.Id, l.Node)] = true
			}
		}
	}
	c.failedLinks = slices.SortedFunc(maps.Keys(failed), func(a, b pair) int { return slices.Compare(a[:], b[:]) })
	c.soleRelays = map[pair]uint64{}
	for _, p := range c.failedLinks {
		relay, relays := uint64(0), 0
		for _, n := range c.m.Nodes {
			// Neither end passes, because the link between them has failed.
			if c.nodes[n.Id].GetReachable() && !failed[pairOf(n.Id, p[0])] && !failed[pairOf(n.Id, p[1])] {
				relay, relays = n.Id, relays+1
			}
		}
		if relays == 1 {
			c.soleRelays[p] = relay
		}
	}
}

// linksDown describes the failed links within a region, or all if region is empty.
func (c *Cluster) linksDown(region string) (names []string) {
	for _, p := range c.failedLinks {
		a, b := placement.NodeByID(c.m, p[0]), placement.NodeByID(c.m, p[1])
		if region == "" || a.GetRegion() == region && b.GetRegion() == region {
			names = append(names, a.GetName()+" to "+b.GetName())
		}
	}
	return names
}

// atRisk reports whether an available shard loses its quorum if one more node fails, be it a voter or the only relay
// between two voters.
func (c *Cluster) atRisk(voters []*placementv1.VoterProgress, h *placementv1.ShardHealth) bool {
	var current []uint64
	for _, v := range voters {
		if !slices.Contains(h.DownNodes, v.Node) && !slices.Contains(h.LaggingNodes, v.Node) {
			current = append(current, v.Node)
		}
	}
	quorum := len(voters)/2 + 1
	if len(current) <= quorum {
		// Only a cluster of one node can do no better than a single voter.
		return len(current) == quorum && len(c.m.Nodes) > 1
	}
	for i, a := range current {
		for _, b := range current[:i] {
			if relay, ok := c.soleRelays[pairOf(a, b)]; ok && !c.QuorumWithout(relay, current, quorum) {
				return true
			}
		}
	}
	return false
}

// QuorumWithout reports whether one of the voters reaches a quorum of them without the node lost, which may be a voter
// or a relay.
func (c *Cluster) QuorumWithout(lost uint64, voters []uint64, quorum int) bool {
	return slices.ContainsFunc(voters, func(leader uint64) bool {
		reached := slices.DeleteFunc(slices.Clone(voters), func(v uint64) bool {
			return v == lost || c.soleRelays[pairOf(leader, v)] == lost
		})
		return leader != lost && len(reached) >= quorum
	})
}

// HasSoleRelay reports whether only one node can bridge some failed link.
func (c *Cluster) HasSoleRelay() bool { return len(c.soleRelays) > 0 }
