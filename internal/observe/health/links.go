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

// The standings of a link, from the best to the worst.
const (
	steady   = placementv1.LinkStanding_LINK_STANDING_UNSPECIFIED
	untested = placementv1.LinkStanding_LINK_STANDING_UNTESTED
	late     = placementv1.LinkStanding_LINK_STANDING_LATE
)

// judgeLinks fills in c.failedLinks, c.standings and c.soleRelays. A link has the worse standing of its two directions.
func (c *Cluster) judgeLinks() {
	settled := func(id uint64) bool { return time.Duration(c.nodes[id].UptimeMs)*time.Millisecond >= SettleTime }
	failed := map[pair]bool{}
	c.standings = map[pair]placementv1.LinkStanding{}
	for _, n := range c.m.Nodes {
		for _, l := range c.nodes[n.Id].GetLinks() {
			if !c.nodes[n.Id].Reachable || !c.nodes[l.Node].GetReachable() {
				continue
			}
			p, standing := pairOf(n.Id, l.Node), l.Standing
			switch {
			case !settled(n.Id) || !settled(l.Node):
				standing = min(standing, untested)
			case l.Failure != placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED:
				failed[p], standing = true, late
			}
			if standing > c.standings[p] {
				c.standings[p] = standing
			}
		}
	}
	c.failedLinks = sortedPairs(failed)
	// A failed link is as good as its relays. They must have steady links, because a lossy node can also seem to have
	// a failed link.
	bridged := map[pair]bool{}
	c.soleRelays = map[pair]uint64{}
	for _, p := range c.failedLinks {
		relay, relays := uint64(0), 0
		for _, n := range c.m.Nodes {
			// Neither end passes, because the link between them has failed.
			if c.nodes[n.Id].GetReachable() &&
				c.standings[pairOf(n.Id, p[0])] == steady && c.standings[pairOf(n.Id, p[1])] == steady {
				relay, relays = n.Id, relays+1
			}
		}
		bridged[p] = relays > 0
		if relays == 1 {
			c.soleRelays[p] = relay
		}
	}
	maps.DeleteFunc(c.standings, func(p pair, _ placementv1.LinkStanding) bool { return bridged[p] })
}

func sortedPairs[V any](set map[pair]V) []pair {
	return slices.SortedFunc(maps.Keys(set), func(a, b pair) int { return slices.Compare(a[:], b[:]) })
}

// linksWith returns the links that have the standing and have not failed, sorted.
func (c *Cluster) linksWith(standing placementv1.LinkStanding) []pair {
	return slices.DeleteFunc(sortedPairs(c.standings), func(p pair) bool {
		return c.standings[p] != standing || slices.Contains(c.failedLinks, p)
	})
}

// describeLinks names those of the links that are within a region, or all if region is empty.
func (c *Cluster) describeLinks(links []pair, region string) (names []string) {
	for _, p := range links {
		a, b := placement.NodeByID(c.m, p[0]), placement.NodeByID(c.m, p[1])
		if region == "" || a.GetRegion() == region && b.GetRegion() == region {
			names = append(names, a.GetName()+" to "+b.GetName())
		}
	}
	return names
}

// LateLinks names the links between running nodes that work, but have recently been late.
func (c *Cluster) LateLinks() []string { return c.describeLinks(c.linksWith(late), "") }

// UntestedLinks names the links that are too new to be judged. They do not degrade the cluster, because every start
// would then do so, but no node may stop while a quorum depends on them.
func (c *Cluster) UntestedLinks() []string { return c.describeLinks(c.linksWith(untested), "") }

// atRisk reports whether an available shard loses its quorum if one more node fails, be it a voter or the only relay
// between two voters. A quorum that needs a late link counts as lost.
func (c *Cluster) atRisk(voters []*placementv1.VoterProgress, h *placementv1.ShardHealth) bool {
	current, quorum := currentVoters(voters, h), len(voters)/2+1
	if len(current) <= quorum {
		// Only a cluster of one node can do no better than a single voter.
		return len(current) == quorum && len(c.m.Nodes) > 1
	}
	if len(c.standings)+len(c.soleRelays) == 0 {
		return false
	}
	needed := func(lost uint64) bool { return !c.quorumWithout(lost, current, quorum, untested) }
	return slices.ContainsFunc(slices.AppendSeq(slices.Clone(current), maps.Values(c.soleRelays)), needed)
}

// QuorumWithout reports whether one of the voters has steady links to a quorum of them without the node lost, which may
// be a voter or a relay.
func (c *Cluster) QuorumWithout(lost uint64, voters []uint64, quorum int) bool {
	return c.quorumWithout(lost, voters, quorum, steady)
}

// quorumWithout is QuorumWithout for the links whose standing is no worse than the given one.
func (c *Cluster) quorumWithout(lost uint64, voters []uint64, quorum int, worst placementv1.LinkStanding) bool {
	return slices.ContainsFunc(voters, func(leader uint64) bool {
		reached := slices.DeleteFunc(slices.Clone(voters), func(v uint64) bool {
			p := pairOf(leader, v)
			return v == lost || c.soleRelays[p] == lost || c.standings[p] > worst
		})
		return leader != lost && len(reached) >= quorum
	})
}

// Needs reports whether a shard depends on the node, as a voter or a relay, for a quorum with steady links. Voters on
// other drained nodes do not count, because they may stop at any time.
func (c *Cluster) Needs(node uint64) bool {
	return slices.ContainsFunc(c.m.Shards, func(s *placementv1.Shard) bool {
		leader, _ := c.Leader(s)
		others := slices.DeleteFunc(currentVoters(leader.GetVoters(), c.EvaluateShard(s, 0)),
			func(v uint64) bool { return v == node || !placement.Active(placement.NodeByID(c.m, v)) })
		quorum := len(leader.GetVoters())/2 + 1
		// A node without a replica matters only to a quorum that exists.
		return (placement.ReplicaOn(s, node) != nil || len(others) >= quorum) && !c.QuorumWithout(node, others, quorum)
	})
}

// currentVoters returns the nodes of the voters that are up to date.
func currentVoters(voters []*placementv1.VoterProgress, h *placementv1.ShardHealth) (current []uint64) {
	for _, v := range voters {
		if !slices.Contains(h.DownNodes, v.Node) && !slices.Contains(h.LaggingNodes, v.Node) {
			current = append(current, v.Node)
		}
	}
	return current
}

// LinkProblem completes the sentence "the link between them ..." if a quorum cannot count on two nodes' link without
// the node lost. Otherwise it returns "".
func (c *Cluster) LinkProblem(a, b, lost uint64) string {
	switch p := pairOf(a, b); {
	case c.standings[p] == steady && c.soleRelays[p] != lost:
		return ""
	case slices.Contains(c.failedLinks, p):
		return "is down"
	case c.standings[p] == late:
		return "has been late"
	}
	return "is still being tested"
}
