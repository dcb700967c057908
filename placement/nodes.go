package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// AddNode adds a node to a running cluster and assigns it the next ID; use [NodeByNonce] to look that up. It
// is idempotent per Nonce. A different nonce means a different node, so a node with a wiped disk never gets its old
// ID. The name and the address must be unused.
type AddNode struct {
	// Nonce is a random number that the node keeps on its disk; never 0.
	Nonce uint64
	Name  string
	// Address, HTTPAddress and GatewayAddress are as in [UpdateNode].
	Address        string
	HTTPAddress    string
	GatewayAddress string
	Region         string
	Zone           string
	// Replaces is the ID of the node that has Name now, or 0. That node is renamed and decommissioned.
	Replaces uint64
}

// RemoveNode removes a decommissioning node that has no replicas left.
type RemoveNode struct {
	Node uint64
}

// SetNodeState marks a node as active, draining or decommissioning.
type SetNodeState struct {
	Node  uint64
	State placementv1.NodeState
}

// StateName returns "active", "draining" or "decommissioning".
func StateName(n *placementv1.Node) string {
	return strings.ToLower(strings.TrimPrefix(cmp.Or(n.State, placementv1.NodeState_NODE_STATE_ACTIVE).String(),
		"NODE_STATE_"))
}

// Active reports whether n may receive replicas and leaders.
func Active(n *placementv1.Node) bool {
	return n != nil && (n.State == placementv1.NodeState_NODE_STATE_UNSPECIFIED ||
		n.State == placementv1.NodeState_NODE_STATE_ACTIVE)
}

func (c AddNode) apply(m *mutableMap) (bool, error) {
	if c.Nonce == 0 {
		return false, &RuleError{"join_nonce", "must be a random number other than 0"}
	}
	if NodeByNonce(m.Map, c.Nonce) != nil {
		return false, nil
	}
	if err := checkNode(c.Name, c.Address, c.HTTPAddress, c.GatewayAddress, c.Region, c.Zone); err != nil {
		return false, err
	}
	old := m.node(c.Replaces)
	if c.Replaces != 0 {
		if err := c.retire(m, old); err != nil {
			return false, err
		}
	}
	for _, o := range m.Nodes {
		if o.Name == c.Name || o.Address == c.Address {
			return false, ruleErrorf("nodes",
				"must have unique names and addresses; %s at %s is already in the cluster: decommission and remove "+
					"that one first, or give this one another name and address", o.Name, o.Address)
		}
		if o.Region == c.Region && (o.Zone == "") != (c.Zone == "") {
			// Zone spread is undefined if only some nodes have a zone.
			return false, ruleErrorf("zone", "must be set on every node of region %q or on none; %s has zone %q",
				o.Region, o.Name, o.Zone)
		}
	}
	if len(m.Nodes) >= MaxNodes {
		return false, ruleErrorf("nodes", "must be at most %d", MaxNodes)
	}
	m.Nodes = append(m.Nodes, &placementv1.Node{
		Id: m.NextNodeId, Name: c.Name, Address: c.Address, HttpAddress: c.HTTPAddress,
		GatewayAddress: c.GatewayAddress,
		Region:         c.Region, Zone: c.Zone, JoinNonce: c.Nonce,
	})
	m.NextNodeId++
	if old != nil {
		if err := checkCapacityWithout(m.Map, old); err != nil {
			return false, fmt.Errorf("%s cannot rejoin in zone %q: %w", c.Name, c.Zone, err)
		}
	}
	return true, nil
}

// retire frees the name of the node that c replaces, and starts its decommissioning.
func (c AddNode) retire(m *mutableMap, old *placementv1.Node) error {
	switch {
	case old.GetName() != c.Name:
		return ruleErrorf("replaces", "must be the node named %s; node %d is not", c.Name, c.Replaces)
	case old.Region != c.Region:
		return ruleErrorf("region", "must be %s, that of the lost node %s, not %s", old.Region, c.Name, c.Region)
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

// PlaceholderAddress returns the address under which a node is listed after another node has taken over its address.
// It never resolves.
func PlaceholderAddress(node uint64) string { return fmt.Sprintf("node-%d.invalid:1", node) }

func (c RemoveNode) apply(m *mutableMap) (bool, error) {
	n := NodeByID(m.Map, c.Node)
	if n == nil {
		// IDs are never reused, so an ID below NextNodeId was already removed.
		if c.Node != 0 && c.Node < m.NextNodeId {
			return false, nil
		}
		return false, noSuchNode(c.Node)
	}
	if n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		return false, ruleErrorf("node", "must be decommissioned before it is removed; %s is not", n.Name)
	}
	replicas := 0
	for _, s := range m.Shards {
		for _, r := range s.Replicas {
			if r.Node == c.Node {
				replicas++
			}
		}
	}
	if replicas > 0 {
		return false, ruleErrorf("node", "must have no replicas when it is removed; %s has %d: decommission it and "+
			"wait until they have moved", n.Name, replicas)
	}
	m.Nodes = slices.DeleteFunc(m.Nodes, func(o *placementv1.Node) bool { return o.Id == c.Node })
	return true, nil
}

func (c SetNodeState) apply(m *mutableMap) (bool, error) {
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
	n.State, n.ReplacedBy = c.State, 0
	if c.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		if err := checkCapacityWithout(m.Map, n); err != nil {
			return false, err
		}
	}
	return true, nil
}

// checkCapacityWithout returns an error if the remaining nodes could not host the replicas of the decommissioning
// node n.
func checkCapacityWithout(m *placementv1.Map, n *placementv1.Node) error {
	for _, s := range m.Shards {
		if !slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id }) {
			continue
		}
		if want := SpreadOf(m, s.Region, s.Id == 0).Replicas; want == 0 || (want < 3 && len(s.Replicas) >= 3) {
			return ruleErrorf("node",
				"cannot be decommissioned: without %s, region %s has too few nodes or zones for three replicas of "+
					"shard %d; add a node first", n.Name, n.Region, s.Id)
		}
		if s.Id != 0 {
			return nil // all lock shards of a region have the same constraints
		}
	}
	return nil
}

func noSuchNode(id uint64) error {
	return ruleErrorf("node", "must be a node of the cluster; %d is not", id)
}

// UpdateNode changes a node's addresses or zone. A nil field is left unchanged. It is idempotent.
type UpdateNode struct {
	Node uint64
	// Address is host:port of the node's internal listener; never empty.
	Address *string
	// HTTPAddress is host:port of the HTTP listener of the node's embedded gateway, or empty if it has none.
	HTTPAddress *string
	// GatewayAddress is host:port of that gateway's gRPC listener.
	GatewayAddress *string
	// Zone is 1 to 64 bytes, or empty. A change may violate zone spread, which the planner then restores.
	Zone *string
}

func (c UpdateNode) apply(m *mutableMap) (bool, error) {
	n := m.node(c.Node)
	if n == nil {
		return false, noSuchNode(c.Node)
	}
	changed := false
	set := func(dst *string, v *string) {
		if v != nil && *v != *dst {
			*dst, changed = *v, true
		}
	}
	if c.Address != nil {
		if err := checkAddress("address", *c.Address, false); err != nil {
			return false, err
		}
		for _, o := range m.Nodes {
			if o.Id != c.Node && o.Address == *c.Address {
				return false, &RuleError{
					Field: "address", Rule: fmt.Sprintf("must be unique; %s is used by node %s", *c.Address, o.Name),
				}
			}
		}
	}
	if c.HTTPAddress != nil {
		if err := checkAddress("http_address", *c.HTTPAddress, true); err != nil {
			return false, err
		}
	}
	if c.GatewayAddress != nil {
		if err := checkAddress("gateway_address", *c.GatewayAddress, true); err != nil {
			return false, err
		}
	}
	if c.Zone != nil {
		if err := checkLabel("zone", *c.Zone, true); err != nil {
			return false, err
		}
	}
	set(&n.Address, c.Address)
	set(&n.HttpAddress, c.HTTPAddress)
	set(&n.GatewayAddress, c.GatewayAddress)
	set(&n.Zone, c.Zone)
	return changed, nil
}
