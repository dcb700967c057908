package placement

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// StateName returns the state that an admin has set: "up", "draining" or "decommissioning".
func StateName(n *placementv1.Node) string {
	if Active(n) {
		return "up"
	}
	return strings.ToLower(strings.TrimPrefix(n.State.String(), "NODE_STATE_"))
}

// Active reports whether n may receive replicas and leaders.
func Active(n *placementv1.Node) bool {
	return n != nil && (n.State == placementv1.NodeState_NODE_STATE_UNSPECIFIED ||
		n.State == placementv1.NodeState_NODE_STATE_ACTIVE)
}

func (m *mutableMap) addNode(c *placementv1.AddNodeCommand) (bool, error) {
	n := c.Node
	if n.GetJoinNonce() == 0 {
		return false, &RuleError{"join_nonce", "must be a random number other than 0"}
	}
	if NodeByNonce(m.Map, n.JoinNonce) != nil {
		return false, nil
	}
	if err := checkNode(n); err != nil {
		return false, err
	}
	if old := find(m.AbsentNodes, func(o *placementv1.Node) bool { return o.JoinNonce == n.JoinNonce }); old != nil {
		return m.updateNode(&placementv1.UpdateNodeCommand{Node: old.Id, Address: &n.Address})
	}
	m.forgetAbsent(func(o *placementv1.Node) bool { return o.Name == n.Name })
	if c.Replaces != 0 {
		if err := m.retire(c, m.node(c.Replaces)); err != nil {
			return false, err
		}
	}
	for _, o := range m.Nodes {
		if o.Name == n.Name || o.Address == n.Address {
			return false, ruleErrorf("nodes",
				"must have unique names and addresses; %s at %s is already in the cluster: decommission and remove "+
					"that one first, or give this one another name and address", o.Name, o.Address)
		}
	}
	if len(m.Nodes) >= MaxNodes {
		return false, ruleErrorf("nodes", "must be at most %d", MaxNodes)
	}
	n = proto.CloneOf(n)
	n.Id, n.State, n.ReplacedBy = m.NextNodeId, 0, 0
	m.Nodes = append(m.Nodes, n)
	m.NextNodeId++
	return true, nil
}

// retire frees the name of the node that c replaces, and starts its decommissioning.
func (m *mutableMap) retire(c *placementv1.AddNodeCommand, old *placementv1.Node) error {
	switch n := c.Node; {
	case old.GetName() != n.Name:
		return ruleErrorf("replaces", "must be the node named %s; node %d is not", n.Name, c.Replaces)
	case old.Region != n.Region:
		return ruleErrorf("region", "must be %s, that of the lost node %s, not %s", old.Region, n.Name, n.Region)
	}
	suffix := fmt.Sprint(".lost-", old.Id)
	old.Name = old.Name[:min(len(old.Name), MaxLabelBytes-len(suffix))] + suffix
	old.State = placementv1.NodeState_NODE_STATE_DECOMMISSIONING
	for _, o := range m.Nodes {
		if o.Id == old.Id || o.ReplacedBy == old.Id {
			m.node(o.Id).ReplacedBy = m.NextNodeId
		}
	}
	return nil
}

// RegionChangeSteps tells an admin how to move the host of a running node to another region. SIGTERM makes the node
// wait while a quorum needs it. The decommission comes last, because the replicas may have no target but the same host.
func RegionChangeSteps(name, region string) string {
	return fmt.Sprintf("stop %s with SIGTERM, start it with region: %s, a new name and a new, empty data_dir, and "+
		"then run mortise node decommission %[1]s", name, region)
}

// PlaceholderAddress returns the address under which a node is listed after another node has taken over its address.
// It never resolves.
func PlaceholderAddress(node uint64) string { return fmt.Sprintf("node-%d.invalid:1", node) }

func (m *mutableMap) removeNode(c *placementv1.RemoveNodeCommand) (bool, error) {
	n := NodeByID(m.Map, c.Node)
	if n == nil {
		// IDs are never reused, so an ID below NextNodeId was already removed.
		if c.Node != 0 && c.Node < m.NextNodeId {
			return false, nil
		}
		return false, noSuchNode(c.Node)
	}
	if !c.Absent && n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		return false, ruleErrorf("node", "must be decommissioned before it is removed; %s is not", n.Name)
	}
	if replicas := ReplicaCounts(m.Map)[c.Node]; replicas > 0 {
		return false, ruleErrorf("node", "must have no replicas when it is removed; %s has %d: decommission it and "+
			"wait until they have moved", n.Name, replicas)
	}
	if c.Absent {
		return true, m.makeAbsent(n)
	}
	m.Nodes = slices.DeleteFunc(m.Nodes, func(o *placementv1.Node) bool { return o.Id == c.Node })
	if !hasNodes(m.Map, n.Region) {
		m.forgetAbsent(func(o *placementv1.Node) bool { return o.Region == n.Region })
	}
	return true, nil
}

func (m *mutableMap) setNodeState(c *placementv1.SetNodeStateRequest) (bool, error) {
	if c.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING && AbsentNode(m.Map, c.Node) != nil {
		return m.forgetAbsent(func(o *placementv1.Node) bool { return o.Id == c.Node }), nil
	}
	m.readmit(c.Node) // if it is still down, it becomes absent again with its new state
	n := m.node(c.Node)
	if n == nil {
		return false, noSuchNode(c.Node)
	}
	switch c.State {
	case placementv1.NodeState_NODE_STATE_ACTIVE, placementv1.NodeState_NODE_STATE_DRAINING,
		placementv1.NodeState_NODE_STATE_DECOMMISSIONING:
	default:
		return false, ruleErrorf("state", "must be active, draining or decommissioning, not %d", c.State)
	}
	if n.State == c.State || (Active(n) && c.State == placementv1.NodeState_NODE_STATE_ACTIVE) {
		return false, nil
	}
	hadRegions := checkRegionCount(m.Map) == nil
	n.State, n.ReplacedBy = c.State, 0
	p := find(m.Pins, (*placementv1.Pin).GetSurvivesRegion)
	if p != nil && hadRegions && checkRegionCount(m.Map) != nil {
		return false, ruleErrorf("node", "cannot be decommissioned: without %s, only two regions remain, and prefix "+
			"%.64q must survive the loss of one; add a node or change the pin first", n.Name, p.Prefix)
	}
	if c.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		if err := checkCapacityWithout(m.Map, n); err != nil {
			return false, err
		}
	}
	return true, nil
}

// checkCapacityWithout returns an error if the remaining nodes could not host the replicas of the decommissioning
// node n, or if n is the last node of a third zone.
func checkCapacityWithout(m *placementv1.Map, n *placementv1.Node) error {
	checked := make(map[string]bool) // by Scope, whose shards all need the same nodes for three replicas
	for _, s := range m.Shards {
		if ReplicaOn(s, n.Id) == nil || checked[Scope(s)] {
			continue
		}
		checked[Scope(s)] = true
		before := spreadOver(append(hostsOf(m, Scope(s)), n), replicaLimit(m, s))
		after := SpreadOf(m, s)
		tooFewNodes := after.Replicas == 0 || after.Replicas < 3 && len(s.Replicas) >= 3
		if tooFewNodes || after.BestEffort && !before.BestEffort {
			return ruleErrorf("node",
				"cannot be decommissioned: without %s, region %s has too few nodes or zones for three replicas of "+
					"shard %d; add a node first", n.Name, n.Region, s.Id)
		}
	}
	return nil
}

func noSuchNode(id uint64) error {
	return ruleErrorf("node", "must be a node of the cluster; %d is not", id)
}

func (m *mutableMap) updateNode(c *placementv1.UpdateNodeCommand) (bool, error) {
	changed := c.GetAddress() != PlaceholderAddress(c.Node) && m.readmit(c.Node)
	n := m.node(c.Node)
	if n == nil {
		return false, noSuchNode(c.Node)
	}
	set := func(to, from *string) {
		if from != nil && *from != *to {
			*to, changed = *from, true
		}
	}
	set(&n.Address, c.Address)
	set(&n.HttpAddress, c.HttpAddress)
	set(&n.GatewayAddress, c.GatewayAddress)
	set(&n.Zone, c.Zone)
	for _, o := range m.Nodes {
		if o.Id != n.Id && o.Address == n.Address {
			return false, ruleErrorf("address", "must be unique; %s is used by node %s", n.Address, o.Name)
		}
	}
	return changed, checkNode(n)
}
