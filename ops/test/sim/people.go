package sim

import (
	"errors"
	"fmt"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Membership faults model admins who move replicas, pause the balancer, and add, drain, decommission or
// replace nodes.

// FaultJoin adds no node to a region that has maxNodes live nodes, or maxNodesMultiRegion in a multi-region
// cluster.
const maxNodes, maxNodesMultiRegion = 8, 4

// proposeWithRetry proposes a map change every 2 s until it is applied, rejected by a placement rule, or
// superseded by a later call with the same key. The key is a node ID, or 0 for cluster-wide changes.
func (w *World) proposeWithRetry(key worker.NodeID, c placement.Command) {
	w.proposalGen[key]++
	w.retryProposal(key, w.proposalGen[key], c)
}

func (w *World) retryProposal(key worker.NodeID, gen int, c placement.Command) {
	resolved := false
	w.propose(c, func(p worker.MapProposed) {
		var rule *placement.RuleError
		resolved = p.Err == nil || errors.As(p.Err, &rule)
	})
	w.after(2*second, func() {
		if !resolved && w.proposalGen[key] == gen {
			w.retryProposal(key, gen, c)
		}
	})
}

// addNode starts a node with an empty disk that joins the cluster.
func (w *World) addNode(region int) *node {
	n := w.newNode(region)
	n.nonce = w.rng.Uint64() | 1
	w.note(n.p, "node added")
	n.p.later(w.upTo(second), n.join)
	return n
}

// join proposes AddNode at the meta shard's leader once per second until the node has an ID.
func (n *node) join() {
	w, i := n.w, n.w.nodeInfo(n.idx, n.p.region)
	if l := w.leader(0); l != nil {
		w.transmit(n.p, l.p, 0, func() {
			if !l.running() {
				return
			}
			l.propose(placement.AddNode{Nonce: n.nonce, Name: i.Name, Address: i.Address, Region: i.Region, Zone: i.Zone}, func(p worker.MapProposed) {
				if p.Err == nil {
					w.transmit(l.p, n.p, 0, func() { n.joined(p.Map) })
				}
			})
		})
	}
	n.p.later(second, func() {
		if n.id == 0 {
			n.join()
		}
	})
}

func (n *node) joined(m *placementv1.Map) {
	if n.id != 0 || !n.p.up {
		return
	}
	n.id, n.storedMap = worker.NodeID(placement.NodeByNonce(m, n.nonce).Id), m
	if err := n.start(); err != nil {
		n.w.violate("placement", fmt.Sprintf("node %d failed to start after joining: %v", n.id, err))
	}
}

// retire permanently stops a node that was removed from the map, as an admin would.
func (n *node) retire() {
	if n.dead {
		return
	}
	n.w.note(n.p, "removed from the cluster")
	n.dead = true
	n.crash(false)
}

// countNodes counts a region's nodes that are not permanently down, including those still joining.
func (w *World) countNodes(region int) int {
	k := 0
	for _, n := range w.nodes {
		if !n.dead && n.p.region == region {
			k++
		}
	}
	return k
}

// tryMoveReplica proposes to move a random replica to a random node. It returns false if that node is
// ineligible or the meta shard has no leader.
func (w *World) tryMoveReplica() bool {
	s := pick(w, w.maps.newest.Shards)
	r, to := pick(w, s.Replicas), pick(w, w.maps.newest.Nodes)
	if !placement.Active(to) {
		return false
	}
	for _, o := range s.Replicas {
		if o.Node == to.Id {
			return false
		}
	}
	return w.propose(placement.BeginMove{Shard: s.Id, Leave: []uint64{r.Id}, Join: []uint64{to.Id}, By: "somebody", Reason: "the simulator says so"}, nil)
}

func (w *World) setNodeState(n *node, s placementv1.NodeState) {
	n.leaving = n.leaving || s == placementv1.NodeState_NODE_STATE_DECOMMISSIONING
	w.proposeWithRetry(n.id, placement.SetNodeState{Node: uint64(n.id), State: s})
}

// people does one of their kinds of faults; false if it can't happen now.
func (w *World) people(f Fault, n *node, stay Time) bool {
	if !w.cfg.Driver || n.id == 0 || n.dead {
		return false
	}
	switch f {
	case FaultMoveReplica:
		for range 8 {
			if w.tryMoveReplica() {
				return true
			}
		}
		return false
	case FaultDrainNode:
		w.setNodeState(n, placementv1.NodeState_NODE_STATE_DRAINING)
		w.undoAfter(stay, func() { w.setNodeState(n, placementv1.NodeState_NODE_STATE_ACTIVE) })
	case FaultDecommission:
		if w.countNodes(n.p.region) <= 3 || !w.expendable(n) {
			return false
		}
		w.setNodeState(n, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
	case FaultJoin:
		if k := w.countNodes(n.p.region); k >= maxNodes || w.cfg.Regions > 1 && k >= maxNodesMultiRegion {
			return false
		}
		w.addNode(n.p.region)
	case FaultReplaceNode:
		if !w.expendable(n) {
			return false
		}
		n.crash(false)
		n.dead = true
		w.after(w.upTo(20*second), func() { w.addNode(n.p.region) })
		w.after(w.upTo(60*second), func() { w.setNodeState(n, placementv1.NodeState_NODE_STATE_DECOMMISSIONING) })
	case FaultPausedBalance:
		w.proposeWithRetry(0, placement.UpdateBalance{PausedBy: new("somebody"), PauseReason: new("the simulator says so")})
		w.undoAfter(stay, func() { w.proposeWithRetry(0, placement.UpdateBalance{PausedBy: new("")}) })
	}
	return true
}
