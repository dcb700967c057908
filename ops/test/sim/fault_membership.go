package sim

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// Membership faults model admins who move replicas, pause the balancer, and add, drain, decommission or
// replace nodes.

// FaultJoin adds no node to a region that has maxNodes live nodes, or maxNodesMultiRegion in a multi-region
// cluster.
const maxNodes, maxNodesMultiRegion = 8, 4

// proposeWithRetry proposes a map change every 2 s until it is applied, rejected by a placement rule, or
// superseded by a later call with the same key. The key is a node ID, or 0 for cluster-wide changes.
func (in *injector) proposeWithRetry(key worker.NodeID, c placement.Command) {
	in.proposals[key] = append(in.proposals[key], c)
	in.retryProposal(key, len(in.proposals[key]), c)
}

// repeatProposals repeats the latest proposal for each key, which a recovery of the meta shard may have discarded.
func (in *injector) repeatProposals() {
	for _, key := range slices.Sorted(maps.Keys(in.proposals)) {
		in.proposeWithRetry(key, in.proposals[key][len(in.proposals[key])-1])
	}
}

func (in *injector) retryProposal(key worker.NodeID, gen int, c placement.Command) {
	resolved := false
	in.w.propose(c, func(p worker.CallResult) {
		var rule *placement.RuleError
		resolved = p.Err == nil || errors.As(p.Err, &rule)
	})
	in.w.after(2*second, func() {
		if !resolved && len(in.proposals[key]) == gen {
			in.retryProposal(key, gen, c)
		}
	})
}

// countNodes counts a region's nodes that are not permanently down, including those still joining.
func (in *injector) countNodes(region int) int {
	k := 0
	for _, n := range in.w.nodes {
		if !n.dead && n.p.region == region {
			k++
		}
	}
	return k
}

// tryMoveReplica proposes to move a random replica to a random node. It returns false if that node is
// ineligible or the meta shard has no leader.
func (in *injector) tryMoveReplica() bool {
	s := pick(in.w, in.w.maps.newest.Shards)
	r, to := pick(in.w, s.Replicas), pick(in.w, in.w.maps.newest.Nodes)
	if !placement.Active(to) {
		return false
	}
	for _, o := range s.Replicas {
		if o.Node == to.Id {
			return false
		}
	}
	return in.w.propose(&placementv1.BeginMoveCommand{
		Shard: s.Id, Leave: []uint64{r.Id}, Join: []uint64{to.Id}, Actor: "simadmin", Reason: "injected by simulator",
	}, nil)
}

func (in *injector) setNodeState(n *node, s placementv1.NodeState) {
	n.leaving = n.leaving || s == placementv1.NodeState_NODE_STATE_DECOMMISSIONING
	in.proposeWithRetry(n.id, &placementv1.SetNodeStateRequest{Node: uint64(n.id), State: s})
}

// transferLeadership starts a transfer of a random shard's leadership to a random replica.
func (in *injector) transferLeadership(faultArgs) bool {
	id := pick(in.w, in.w.allShards())
	l := in.w.leader(id)
	if l == nil {
		return false
	}
	in.w.transfer(l, id, in.randomReplicaNode(id).id)
	return true
}

// moveReplica makes up to eight attempts to start a random replica move.
func (in *injector) moveReplica(faultArgs) bool {
	for range 8 {
		if in.tryMoveReplica() {
			return true
		}
	}
	return false
}

// drainNode marks a node as draining in the map, and later as active again.
func (in *injector) drainNode(f faultArgs) bool {
	in.setNodeState(f.node, placementv1.NodeState_NODE_STATE_DRAINING)
	in.undoAfter(f.duration, func() { in.setNodeState(f.node, placementv1.NodeState_NODE_STATE_ACTIVE) })
	return true
}

// decommissionNode decommissions a node if the cluster stays available without it and its region has more
// than three nodes.
func (in *injector) decommissionNode(f faultArgs) bool {
	if in.countNodes(f.node.p.region) <= 3 || !in.expendable(f.node) {
		return false
	}
	in.setNodeState(f.node, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
	return true
}

// joinNode adds a node to the target node's region.
func (in *injector) joinNode(f faultArgs) bool {
	if k := in.countNodes(f.node.p.region); k >= maxNodes || in.w.cfg.Regions > 1 && k >= maxNodesMultiRegion {
		return false
	}
	in.w.addNode(f.node.p.region)
	return true
}

// replaceNode crashes a node permanently, and later adds a new node and decommissions the lost one, in either
// order.
func (in *injector) replaceNode(f faultArgs) bool {
	if !in.expendable(f.node) {
		return false
	}
	f.node.crash(false)
	f.node.dead = true
	in.w.after(in.w.upTo(20*second), func() { in.w.addNode(f.node.p.region) })
	in.w.after(in.w.upTo(60*second), func() {
		in.setNodeState(f.node, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
	})
	return true
}

// replaceHost starts a new node in the place of one that has failed, as an instance group does, without an admin. The
// old node is lost, or returns from a crash or a partition, often after it has become absent.
func (in *injector) replaceHost(f faultArgs) bool {
	const maxAdded, interval = 5, 30 * second
	w, old := in.w, f.node
	if w.now < in.nextReplacement || len(w.nodes) >= w.cfg.Nodes+maxAdded || !in.expendable(old) {
		return false
	}
	in.nextReplacement = w.now + interval
	startSuccessor := in.undoAfter(w.upTo(20*second), func() { w.addNode(old.p.region).info.Zone = old.info.Zone })
	away := w.between(15*second, 70*second)
	switch w.rng.IntN(3) {
	case 0:
		old.crash(false)
		old.dead = true
	case 1:
		old.crash(true)
		in.undoAfter(away, old.restart)
	case 2:
		startSuccessor.run() // a node that is added later would bridge the partition
		in.undoAfter(away, w.Cut(old.p.id))
	}
	return true
}

// pauseBalancer pauses automatic balancing and resumes it later.
func (in *injector) pauseBalancer(f faultArgs) bool {
	in.setPausedBy("simadmin")
	in.undoAfter(f.duration, func() { in.setPausedBy("") })
	return true
}

// setPausedBy pauses the balancer in the name of an admin, or resumes it.
func (in *injector) setPausedBy(admin string) {
	in.proposeWithRetry(0, &placementv1.UpdateSettingsRequest{
		Settings: placement.EditBalance(in.w.maps.newest.Settings, func(b *placementv1.Balance) { b.PausedBy = admin }),
	})
}

// changeMap proposes a harmless map change, a new HTTP address for a random node, and checks the resulting
// map.
func (in *injector) changeMap(faultArgs) bool {
	of, address := uint64(pick(in.w, in.w.nodes).id), fmt.Sprintf("gateway%d:7421", in.w.newCall())
	return in.w.propose(&placementv1.UpdateNodeCommand{Node: of, HttpAddress: &address}, func(p worker.CallResult) {
		if p.Err == nil && placement.NodeByID(p.Map, of).HttpAddress != address {
			in.w.violate("P9", fmt.Sprintf("map generation %d lacks the change that it acknowledged", p.Map.Generation))
		}
	})
}

// finalizeUpgrade raises the cluster version to the newest. It tries every two seconds until the map shows the version.
func (in *injector) finalizeUpgrade() {
	m := in.w.maps.newest
	if placement.VersionOf(m) == placement.MaxClusterVersion {
		in.w.cover(pathFinalization)
		return
	}
	in.w.propose(&placementv1.FinalizeUpgradeCommand{
		Version: placement.MaxClusterVersion, NextNodeId: m.NextNodeId,
	}, nil)
	in.w.after(2*second, in.finalizeUpgrade)
}
