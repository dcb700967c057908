// Package stoprule decides when a node that was asked to stop may exit. The rule is a pure function of the placement
// map and the reports of the nodes.
package stoprule

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// MaxTransientOutage is how long a stopping node takes an election, or the silence of a node, for temporary.
const MaxTransientOutage = 15 * time.Second

// maxCauses bounds the nodes and links that a reason names. In an overload, all links can be late.
const maxCauses = 4

// Result tells a stopping node whether the cluster still needs it.
type Result struct {
	// Reason explains why the node must keep serving. It is empty if the node may exit.
	Reason string
	// Awaited lists, in ascending order, the nodes that are down in the regions of a shard that needs the node.
	// It includes the node itself if that waits for its own replacement as the only voter of a shard.
	Awaited []uint64
}

// Check decides whether the stopping node self may exit: every shard must keep its quorum without it, unless
// waiting cannot help that shard. See docs/internals/replica-moves.md.
//
// m and nodes are as for health.Evaluate. stopped lists the nodes that have recently said that they are stopping.
func Check(m *placementv1.Map, nodes []*placementv1.NodeStatus, self uint64, stopped []uint64) Result {
	c := view{health.NewCluster(m, nodes), m, self, stopped}
	var check Result
	var causes []string
	blocking := 0
	for _, s := range m.Shards {
		mustMove := c.onlyVoterCanMove(s)
		if (c.quorumRemains(s) && !mustMove) || c.quorumIsLost(s) || c.allAreStopping(s) {
			continue
		}
		blocking++
		if mustMove {
			check.Awaited = append(check.Awaited, self)
		}
		causes = append(causes, c.causes(s)...)
		for _, id := range c.hosts(s) {
			if !c.Node(id).GetReachable() {
				check.Awaited = append(check.Awaited, id)
			}
		}
	}
	if blocking == 0 {
		return check
	}
	slices.Sort(check.Awaited)
	slices.Sort(causes)
	check.Awaited = slices.Compact(check.Awaited)
	check.Reason = fmt.Sprintf("%d of %d shards need it for their quorum", blocking, len(m.Shards))
	if causes = slices.Compact(causes); len(causes) > maxCauses {
		causes = append(causes[:maxCauses], fmt.Sprintf("%d more", len(causes)-maxCauses))
	}
	if len(causes) > 0 {
		check.Reason += " while " + strings.Join(causes, " and ")
	}
	return check
}

// view is the cluster as a stopping node sees it.
type view struct {
	*health.Cluster
	m       *placementv1.Map
	self    uint64
	stopped []uint64
}

// causes describes the other replicas of a shard, and the links between them, on which it cannot count.
func (c view) causes(s *placementv1.Shard) (causes []string) {
	var reliable []uint64
	for _, r := range s.Replicas {
		if r.Node == c.self {
			continue
		}
		name := placement.NodeName(c.m, r.Node)
		if cause := c.unreliable(s, r.Node); cause != "" {
			causes = append(causes, name+" "+cause)
			continue
		}
		for _, other := range reliable {
			if problem := c.LinkProblem(other, r.Node, c.self); problem != "" {
				ends := []string{placement.NodeName(c.m, other), name}
				slices.Sort(ends)
				causes = append(causes, fmt.Sprintf("the link %s to %s %s", ends[0], ends[1], problem))
			}
		}
		reliable = append(reliable, r.Node)
	}
	return causes
}

// quorumRemains reports whether the shard can do without this node, as a voter and as a relay.
func (c view) quorumRemains(s *placementv1.Shard) bool {
	for _, voters := range c.configurations(s) {
		if len(voters) < 3 && (health.Spare(s) || placement.SpreadOf(c.m, s).Replicas < 3) {
			continue // the shard has nothing to lose, or will never be able to do without a voter
		}
		quorum, votes := len(voters)/2+1, slices.Contains(voters, c.self)
		reliable := slices.DeleteFunc(voters, func(v uint64) bool { return c.unreliable(s, v) != "" })
		// A node without a vote matters only to a quorum that exists, as its relay.
		if (votes || len(reliable) >= quorum) && !c.QuorumWithout(c.self, reliable, quorum) {
			return false
		}
	}
	return true
}

// onlyVoterCanMove reports whether this node is the shard's only voter, and another node can take its place. That
// matters even for a shard without names, because nothing can repair it once this host is gone.
func (c view) onlyVoterCanMove(s *placementv1.Shard) bool {
	isSuccessor := func(id uint64) bool {
		return c.running(id) && !c.Node(id).GetStopping() && placement.Active(placement.NodeByID(c.m, id))
	}
	return slices.Equal(c.configurations(s)[0], []uint64{c.self}) && slices.ContainsFunc(c.hosts(s), isSuccessor)
}

// configurations returns the sets of nodes of which the shard needs a majority: the voters before and after a running
// replica move, as in joint consensus, and the leader's voters, because the map may be stale.
func (c view) configurations(s *placementv1.Shard) [][]uint64 {
	var before, after, current []uint64
	outgoing := placement.OperatorOf(c.m, s.Id).GetOldReplicas()
	for _, r := range s.Replicas {
		if !r.Learner {
			before = append(before, r.Node)
		}
		if !slices.Contains(outgoing, r.Id) {
			after = append(after, r.Node)
		}
	}
	leader, _ := c.Leader(s)
	for _, v := range leader.GetVoters() {
		current = append(current, v.Node)
	}
	return [][]uint64{before, after, current}
}

// unreliable returns why the shard cannot count on its replica on a node, or "" if it can.
func (c view) unreliable(s *placementv1.Shard, node uint64) string {
	switch h := c.EvaluateShard(s, 0); {
	case !c.Node(node).GetReachable():
		return "is down"
	case c.Node(node).Leaving:
		return "is about to exit"
	case h.LeaderNode == 0 || c.ReplicaOn(s, node).GetLeaderNode() == 0:
		return "knows no leader"
	case slices.Contains(h.DownNodes, node) || slices.Contains(h.LaggingNodes, node):
		return "has not caught up"
	}
	return ""
}

// quorumIsLost reports whether the shard has no leader, and is not about to elect one.
func (c view) quorumIsLost(s *placementv1.Shard) bool {
	if leader, _ := c.Leader(s); leader != nil {
		return false
	}
	running := 0
	for _, r := range s.Replicas {
		if c.running(r.Node) {
			running++
		}
	}
	// The count includes learners, which a running move may have promoted already.
	voters := c.configurations(s)[0]
	leaderless := time.Duration(c.ReplicaOn(s, c.self).GetLeaderlessMs()) * time.Millisecond
	return running <= len(voters)/2 || leaderless >= MaxTransientOutage
}

// allAreStopping reports whether all running hosts of the shard are stopping, as in an uninstallation.
func (c view) allAreStopping(s *placementv1.Shard) bool {
	return !slices.ContainsFunc(c.hosts(s), func(id uint64) bool { return c.running(id) && !c.Node(id).GetStopping() })
}

// hosts returns all nodes in the regions of the shard's replicas. Those without a replica can take one over.
func (c view) hosts(s *placementv1.Shard) (ids []uint64) {
	regions := map[string]bool{}
	for _, r := range s.Replicas {
		regions[placement.NodeByID(c.m, r.Node).GetRegion()] = true
	}
	for _, n := range c.m.Nodes {
		if regions[n.Region] {
			ids = append(ids, n.Id)
		}
	}
	return ids
}

// running reports whether a node responds, or has answered a probe so recently that it may only be paused.
func (c view) running(node uint64) bool {
	if c.Node(node).GetReachable() {
		return true
	}
	heard := slices.ContainsFunc(c.Node(c.self).GetLinks(), func(l *placementv1.Link) bool {
		return l.Node == node && time.Duration(l.SilentMs)*time.Millisecond < MaxTransientOutage
	})
	return heard && !slices.Contains(c.stopped, node)
}
