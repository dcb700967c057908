package placement

import (
	"encoding/binary"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// AddNode lets a node join a cluster that exists. It gets the next id, which
// NodeByNonce finds in the map afterwards. Repeating it with the same Nonce
// changes nothing; with another one it is another node, and rejected while the
// name or the address is taken: a node whose disk was wiped votes under a new
// id or not at all.
type AddNode struct {
	// Nonce is a random number that the node keeps on its disk; never 0.
	Nonce uint64
	Name  string
	// Address, HTTPAddress and GatewayAddress as in UpdateNode.
	Address        string
	HTTPAddress    string
	GatewayAddress string
	Region         string
	Zone           string
}

// RemoveNode forgets a node that has no replicas.
type RemoveNode struct {
	Node uint64
}

// SetNodeState says what a node is for.
type SetNodeState struct {
	Node  uint64
	State placementv1.NodeState
}

// NodeByNonce returns the node that joined under the nonce, or nil.
func NodeByNonce(m *placementv1.Map, nonce uint64) *placementv1.Node {
	i := slices.IndexFunc(m.GetNodes(), func(n *placementv1.Node) bool { return n.JoinNonce == nonce })
	if nonce == 0 || i < 0 {
		return nil
	}
	return m.Nodes[i]
}

// NodeByID returns the node, or nil.
func NodeByID(m *placementv1.Map, id uint64) *placementv1.Node {
	i, ok := slices.BinarySearchFunc(m.GetNodes(), id, func(n *placementv1.Node, id uint64) int {
		switch {
		case n.Id < id:
			return -1
		case n.Id > id:
			return 1
		}
		return 0
	})
	if !ok {
		return nil
	}
	return m.Nodes[i]
}

// Active says whether a node may get replicas and leaderships.
func Active(n *placementv1.Node) bool {
	return n != nil && (n.State == placementv1.NodeState_NODE_STATE_UNSPECIFIED || n.State == placementv1.NodeState_NODE_STATE_ACTIVE)
}

func (AddNode) kind() Kind      { return KindAddNode }
func (RemoveNode) kind() Kind   { return KindRemoveNode }
func (SetNodeState) kind() Kind { return KindSetNodeState }

func (c AddNode) appendTo(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, c.Nonce)
	for _, s := range []string{c.Name, c.Address, c.HTTPAddress, c.GatewayAddress, c.Region, c.Zone} {
		dst = appendString(dst, s)
	}
	return dst
}

func (c RemoveNode) appendTo(dst []byte) []byte { return binary.AppendUvarint(dst, c.Node) }

func (c SetNodeState) appendTo(dst []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, c.Node), uint64(uint32(c.State)))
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
	for _, o := range m.Nodes {
		if o.Name == c.Name || o.Address == c.Address {
			return false, &RuleError{"nodes", fmt.Sprintf(
				"must have unique names and addresses; %s at %s is in the cluster as node %d: decommission and remove that one first, or give this one another name and address",
				o.Name, o.Address, o.Id)}
		}
		if o.Region == c.Region && (o.Zone == "") != (c.Zone == "") {
			// With a mixture nobody could say what survives the loss of a zone.
			return false, &RuleError{"zone", fmt.Sprintf("must be set on every node of region %q or on none; that of %s is %q", o.Region, o.Name, o.Zone)}
		}
	}
	if len(m.Nodes) >= MaxNodes {
		return false, &RuleError{"nodes", fmt.Sprintf("must be at most %d", MaxNodes)}
	}
	m.Nodes = append(m.Nodes, &placementv1.Node{
		Id: m.NextNodeId, Name: c.Name, Address: c.Address, HttpAddress: c.HTTPAddress, GatewayAddress: c.GatewayAddress,
		Region: c.Region, Zone: c.Zone, JoinNonce: c.Nonce,
	})
	m.NextNodeId++
	return true, nil
}

func (c RemoveNode) apply(m *mutableMap) (bool, error) {
	n := NodeByID(m.Map, c.Node)
	if n == nil {
		// It is gone, as was asked; ids are never reused.
		if c.Node != 0 && c.Node < m.NextNodeId {
			return false, nil
		}
		return false, noSuchNode(c.Node)
	}
	if n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		return false, &RuleError{"node", fmt.Sprintf("must be decommissioned before it is removed; %s is not", n.Name)}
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
		return false, &RuleError{"node", fmt.Sprintf("must have no replicas when it is removed; %s has %d: decommission it and wait until they have moved", n.Name, replicas)}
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
	case placementv1.NodeState_NODE_STATE_ACTIVE, placementv1.NodeState_NODE_STATE_DRAINING, placementv1.NodeState_NODE_STATE_DECOMMISSIONING:
	default:
		return false, &RuleError{"state", fmt.Sprintf("must be active, draining or decommissioning, not %d", c.State)}
	}
	if n.State == c.State || (Active(n) && c.State == placementv1.NodeState_NODE_STATE_ACTIVE) {
		return false, nil
	}
	n.State = c.State
	if c.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		if err := checkRoomWithout(m.Map, n); err != nil {
			return false, err
		}
	}
	return true, nil
}

// checkRoomWithout rejects to decommission a node whose replicas would have
// nowhere to go.
func checkRoomWithout(m *placementv1.Map, n *placementv1.Node) error {
	for _, s := range m.Shards {
		if !slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id }) {
			continue
		}
		if want := SpreadOf(m, s.Region, s.Id == 0).Replicas; want == 0 || (want < 3 && len(s.Replicas) >= 3) {
			return &RuleError{"node", fmt.Sprintf(
				"must leave room for its replicas: without %s, region %s has too few nodes or zones for three replicas of shard %d; add a node first", n.Name, n.Region, s.Id)}
		}
		if s.Id != 0 {
			return nil // the other shards of the region have the same room
		}
	}
	return nil
}

func noSuchNode(id uint64) error {
	return &RuleError{"node", fmt.Sprintf("must be a node of the cluster; %d is not", id)}
}
