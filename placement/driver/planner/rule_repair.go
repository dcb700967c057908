package planner

import (
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// repair replaces the replicas of dead nodes, or removes them if too few nodes remain (B12). The shard's leader must
// also report the replica as inactive or lagging, because the node may only be partitioned from the placement
// driver.
func (ps *planState) repair() {
	ps.replace(ps.dead, func(s *shard, n *node) bool { return !s.load.Eligible(n.Id) },
		func(n *node) string {
			reason := fmt.Sprintf("%s has been down for %s", n.Name, formatDuration(n.downtime))
			if ps.Loads.Awaited(n.Id) {
				reason += ", and a stopping node has waited for it"
			}
			return reason
		})
	// A stopping node that is the only voter of a shard awaits its own replacement.
	ps.replace(func(n *node) bool { return ps.Loads.Awaited(n.Id) && ps.Loads.Up(n.Id, ps.Now) },
		func(s *shard, _ *node) bool { return len(s.Replicas) == 1 },
		func(n *node) string { return n.Name + " waits to stop, and is the only voter" })
	// The voters of a lost region are not replaced (B14), so a stopping node would wait for them in vain.
	if ps.regionsUp < placement.MinRegions {
		ps.replace(func(n *node) bool { return ps.Loads.Up(n.Id, ps.Now) }, ps.awaitsDeadVoter,
			func(n *node) string { return n.Name + " waits to stop while a region is down" })
	}
}

// awaitsDeadVoter reports whether s survives the loss of a region, and n waits to stop because of a dead voter of s.
func (ps *planState) awaitsDeadVoter(s *shard, n *node) bool {
	return s.SurvivesRegion && slices.ContainsFunc(ps.Loads.Node(n.Id).Report.GetAwaitedNodes(), func(id uint64) bool {
		return placement.ReplicaOn(s.Shard, id) != nil && ps.dead(&ps.nodes[ps.nodeIndex[id]])
	})
}

// dead reports whether n has been down long enough for its replicas to be replaced. A stopping node cannot wait for the
// usual delay, because its supervisor kills it after a grace period.
func (ps *planState) dead(n *node) bool {
	if ps.Loads.Awaited(n.Id) {
		return n.downtime >= placement.MinReplaceAfter
	}
	return n.downtime >= replaceAfter(ps.Map, n.Node)
}

// lost reports whether a node is dead, and no shard leader still replicates to it.
func (ps *planState) lost(id uint64) bool {
	n := &ps.nodes[ps.nodeIndex[id]]
	return ps.dead(n) && !slices.ContainsFunc(n.hosted, func(i int) bool {
		return ps.shards[i].leader >= 0 && ps.shards[i].load.Eligible(id)
	})
}

// replaceAfter returns the downtime after which n counts as dead.
func replaceAfter(m *placementv1.Map, n *placementv1.Node) time.Duration {
	if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
		return placement.ReplaceAfter(m) * drainingGraceFactor
	}
	return placement.ReplaceAfter(m)
}
