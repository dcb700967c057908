package sim

import (
	"errors"
	"fmt"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// What people do to a cluster that places its shards by itself: they move
// replicas, drain nodes, add and remove them, replace dead ones, pause it.

// mostNodes bounds the nodes that a world may have at a time, and mostFar those of each
// region where there are several.
const mostNodes, mostFar = 8, 4

// insist proposes a change until the map has it, a rule forbids it, or people want
// something else of the same thing: a node by its id, or 0 for the balance.
func (w *World) insist(of worker.NodeID, c placement.Command) {
	w.wishes[of]++
	w.keepAsking(of, w.wishes[of], c)
}

func (w *World) keepAsking(of worker.NodeID, wish int, c placement.Command) {
	settled := false
	w.propose(c, func(p worker.MapProposed) {
		var rule *placement.RuleError
		settled = p.Err == nil || errors.As(p.Err, &rule)
	})
	w.after(2*second, func() {
		if !settled && w.wishes[of] == wish {
			w.keepAsking(of, wish, c)
		}
	})
}

// newcomer starts a node with an empty disk, which joins.
func (w *World) newcomer(region int) *node {
	n := w.newNode(region)
	n.nonce = w.rng.Uint64() | 1
	w.note(n.p, "a new node")
	n.p.later(w.upTo(second), n.join)
	return n
}

// join asks the cluster for an id until it has one, and starts the node as it.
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
		n.w.violate("placement", fmt.Sprintf("node %d can't start after it has joined: %v", n.id, err))
	}
}

// left: the map does not list the node any more. Somebody stops it for good.
func (n *node) left() {
	if n.dead {
		return
	}
	n.w.note(n.p, "has left the cluster")
	n.dead = true
	n.crash(false)
}

// countNodes counts those of a region that are there or about to join.
func (w *World) countNodes(region int) int {
	k := 0
	for _, n := range w.nodes {
		if !n.dead && n.p.region == region {
			k++
		}
	}
	return k
}

// moveByHand moves a replica of some shard to a node that has none.
func (w *World) moveByHand() bool {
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

func (w *World) setState(n *node, s placementv1.NodeState) {
	n.leaving = n.leaving || s == placementv1.NodeState_NODE_STATE_DECOMMISSIONING
	w.insist(n.id, placement.SetNodeState{Node: uint64(n.id), State: s})
}

// people does one of their kinds of faults; false if it can't happen now.
func (w *World) people(f Fault, n *node, stay Time) bool {
	if !w.cfg.Driver || n.id == 0 || n.dead {
		return false
	}
	switch f {
	case FaultMove:
		for range 8 {
			if w.moveByHand() {
				return true
			}
		}
		return false
	case FaultAway:
		w.setState(n, placementv1.NodeState_NODE_STATE_DRAINING)
		w.stay(stay, func() { w.setState(n, placementv1.NodeState_NODE_STATE_ACTIVE) })
	case FaultDecommission:
		if w.countNodes(n.p.region) <= 3 || !w.expendable(n) {
			return false
		}
		w.setState(n, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
	case FaultJoin:
		if k := w.countNodes(n.p.region); k >= mostNodes || w.cfg.Regions > 1 && k >= mostFar {
			return false
		}
		w.newcomer(n.p.region)
	case FaultReplaced:
		if !w.expendable(n) {
			return false
		}
		n.crash(false)
		n.dead = true
		w.after(w.upTo(20*second), func() { w.newcomer(n.p.region) })
		w.after(w.upTo(60*second), func() { w.setState(n, placementv1.NodeState_NODE_STATE_DECOMMISSIONING) })
	case FaultPausedBalance:
		w.insist(0, placement.UpdateBalance{PausedBy: new("somebody"), PauseReason: new("the simulator says so")})
		w.stay(stay, func() { w.insist(0, placement.UpdateBalance{PausedBy: new("")}) })
	}
	return true
}
