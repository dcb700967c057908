package placement

import (
	"cmp"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// MaxAbsentNodes bounds Map.AbsentNodes. A replaced host never returns, so the oldest entries are dropped.
const MaxAbsentNodes = 256

// AbsentNode returns the node if it was removed because it was down and may return, or nil.
func AbsentNode(m *placementv1.Map, id uint64) *placementv1.Node {
	return find(m.GetAbsentNodes(), func(n *placementv1.Node) bool { return n.Id == id })
}

// KnownNode returns the node if it is a member or absent, and nil if it was removed permanently.
func KnownNode(m *placementv1.Map, id uint64) *placementv1.Node {
	return cmp.Or(NodeByID(m, id), AbsentNode(m, id))
}

// WithoutUnneeded returns m as it would be after the removal of the nodes that are down and may become absent (M24).
// It does not modify m.
func WithoutUnneeded(m *placementv1.Map, down func(node uint64) bool) *placementv1.Map {
	if !slices.ContainsFunc(m.Nodes, func(n *placementv1.Node) bool { return down(n.Id) }) {
		return m
	}
	next, replicas := edit(m), ReplicaCounts(m)
	candidates := slices.DeleteFunc(slices.Clone(m.Nodes), func(n *placementv1.Node) bool {
		return !down(n.Id) || replicas[n.Id] > 0
	})
	// If there are too few successors, the nodes of the largest zones leave, because those have probably received them.
	inZone := make(map[string]int)
	for _, n := range m.Nodes {
		inZone[zoneKey(n)]++
	}
	slices.SortStableFunc(candidates, func(a, b *placementv1.Node) int {
		return cmp.Compare(inZone[zoneKey(b)], inZone[zoneKey(a)])
	})
	for _, n := range candidates {
		if before := slices.Clone(next.Nodes); next.makeAbsent(n) == nil {
			next.updateSurplus(before)
		}
	}
	return next.Map
}

// makeAbsent moves a node without replicas to the absent nodes. It changes nothing if it returns an error.
//
// Health and the constraints on replicas follow from the members. A cluster that has lost capacity would count as
// healthy without n, so n stays until it has a successor.
func (m *mutableMap) makeAbsent(n *placementv1.Node) error {
	if n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		return ruleErrorf("node", "must be removed permanently, because it is decommissioning")
	}
	for _, s := range m.Shards {
		if len(s.Replicas) == 1 && s.Replicas[0].RecoveredFrom != 0 && InScope(s, n.Region) {
			return ruleErrorf("node", "must stay until the recovered shard %d has more than one replica", s.Id)
		}
	}
	mayLeave := checkSuccessor
	if m.withoutProposer {
		mayLeave = checkSpreadWithout
	}
	if err := mayLeave(m.Map, n); err != nil {
		return err
	}
	m.Nodes = slices.DeleteFunc(m.Nodes, func(o *placementv1.Node) bool { return o.Id == n.Id })
	m.AbsentNodes = append(m.AbsentNodes[max(len(m.AbsentNodes)+1-MaxAbsentNodes, 0):], n)
	return nil
}

// checkSpreadWithout is the rule of makeAbsent for an entry without a proposer. It returns a *RuleError if the
// constraints on replicas would become weaker without n.
func checkSpreadWithout(m *placementv1.Map, n *placementv1.Node) error {
	wanted := int(m.GetSettings().GetBalance().GetReplicas())
	for _, scope := range []string{n.Region, AllRegions} {
		hosts := hostsOf(m, scope)
		before := spreadOver(hosts, DefaultReplicas)
		hosts = slices.DeleteFunc(hosts, func(o *placementv1.Node) bool { return o.Id == n.Id })
		after := spreadOver(hosts, DefaultReplicas)
		fallsBelow := func(voters int) bool { return before.Replicas >= voters && after.Replicas < voters }
		if len(hosts) == 0 || fallsBelow(3) || fallsBelow(wanted) || after.BestEffort && !before.BestEffort {
			return ruleErrorf("node", "must not be removed automatically: without %s, too few nodes, zones or "+
				"regions remain", n.Name)
		}
	}
	return nil
}

// readmit makes an absent node a member again, and reports whether it was absent.
func (m *mutableMap) readmit(id uint64) bool {
	n := AbsentNode(m.Map, id)
	if n == nil {
		return false
	}
	m.forgetAbsent(func(o *placementv1.Node) bool { return o.Id == id })
	m.Nodes = append(m.Nodes, n)
	slices.SortFunc(m.Nodes, func(a, b *placementv1.Node) int { return cmp.Compare(a.Id, b.Id) })
	m.NextNodeId++ // the finalization of an upgrade detects new members by this counter
	return true
}

// forgetAbsent makes the removal of the matching absent nodes permanent, and reports whether there were any.
func (m *mutableMap) forgetAbsent(matches func(*placementv1.Node) bool) bool {
	before := len(m.AbsentNodes)
	m.AbsentNodes = slices.DeleteFunc(m.AbsentNodes, matches)
	return len(m.AbsentNodes) < before
}

func validateAbsent(m *placementv1.Map) error {
	if len(m.AbsentNodes) > MaxAbsentNodes {
		return ruleErrorf("absent_nodes", "must be at most %d", MaxAbsentNodes)
	}
	for _, n := range m.AbsentNodes {
		if n.GetId() == 0 || n.Id >= m.NextNodeId || NodeByID(m, n.Id) != nil {
			return ruleErrorf("absent_nodes", "must be former members; node %d is not", n.GetId())
		}
	}
	return nil
}
