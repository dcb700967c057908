package sim

import (
	"fmt"
	"math"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// mapsSeen records all maps in use, to check that each generation is unique and that no acknowledged change
// is lost.
type mapsSeen struct {
	byGeneration map[uint64]*placementv1.Map // by generation
	acked        uint64                      // the highest acknowledged generation
	// newest is the map with the highest generation that any process has used.
	newest *placementv1.Map
	// fetchesStopped keeps running nodes from fetching maps, as if gossip were slow.
	fetchesStopped bool
	router         *shard.Router // routes by the newest map; built on demand
	// recoveredAt has the time of each recovery of the meta shard. Their IDs count from 1.
	recoveredAt []Time
}

// observeMap records a map that a process uses, and registers the nodes that joined with it.
func (w *World) observeMap(m *placementv1.Map) {
	o := w.maps.byGeneration[m.Generation]
	if o == nil {
		w.maps.byGeneration[m.Generation] = m
		regionChecker{w}.checkVoters(m)
		w.limits.observeMap(m)
		if m.Generation > w.maps.newest.GetGeneration() {
			w.checkRemovals(w.maps.newest, m)
			w.tokens.observeMark(w.maps.newest, m)
			w.maps.newest = m
		}
		for _, n := range m.Nodes {
			if w.byID[worker.NodeID(n.Id)] == nil {
				i := slices.IndexFunc(w.nodes, func(o *node) bool { return o.nonce == n.JoinNonce })
				if i >= 0 {
					w.byID[worker.NodeID(n.Id)] = w.nodes[i]
				}
			}
		}
		w.clocks.keepMinority(w.maps.newest)
		return
	}
	if o != m && !proto.Equal(o, m) {
		w.violate("P9", fmt.Sprintf("two different placement maps have generation %d", m.Generation))
	}
}

// checkRemovals checks that a node leaves only without replicas, and that it can return unless it was decommissioned.
func (w *World) checkRemovals(before, after *placementv1.Map) {
	if after.Generation != before.GetGeneration()+1 {
		return // the maps in between are unknown
	}
	for _, n := range before.GetAbsentNodes() {
		if placement.NodeByID(after, n.Id) != nil && !w.byID[worker.NodeID(n.Id)].dead {
			w.cover(pathNodeReturn)
		}
	}
	for _, n := range before.GetNodes() {
		if placement.NodeByID(after, n.Id) != nil {
			continue
		}
		if placement.AbsentNode(after, n.Id) != nil {
			w.cover(pathAbsentNode)
		} else if n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
			w.violate("placement", fmt.Sprintf("node %d was removed permanently, but not decommissioned", n.Id))
		}
		for _, s := range before.Shards {
			if placement.ReplicaOn(s, n.Id) != nil {
				w.violate("placement", fmt.Sprintf("node %d was removed with a replica of shard %d", n.Id, s.Id))
			}
		}
	}
}

// observeMapProposal records the result of a map proposal.
func (w *World) observeMapProposal(p *worker.CallResult) {
	if p.Err != nil {
		return // rejected or ambiguous
	}
	w.stats.MapChanges++
	w.observeMap(p.Map)
	w.maps.acked = max(w.maps.acked, p.Map.Generation)
}

// mapsEqual reports whether all nodes and gateways use the newest map, and that map includes all acknowledged
// changes.
func (fc *finalChecker) mapsEqual() bool { return fc.staleMap(math.MaxUint64) == "" }

// staleMap describes why mapsEqual is false, or returns "". It does not require generations above upTo.
func (fc *finalChecker) staleMap(upTo uint64) string {
	l := fc.w.leader(0)
	if l == nil {
		return "the meta shard has no leader"
	}
	newest := l.currentMap.Generation
	if newest < fc.w.maps.acked {
		return fmt.Sprintf("node %d, which leads the meta shard, has generation %d of the map; %d was acknowledged",
			l.id, newest, fc.w.maps.acked)
	}
	stale := func(generation uint64) bool { return generation < min(newest, upTo) || generation > newest }
	for _, n := range fc.w.nodes {
		if n.running() && stale(n.currentMap.Generation) {
			return fmt.Sprintf("node %d uses generation %d of the map, node %d has %d",
				n.id, n.currentMap.Generation, l.id, newest)
		}
	}
	for _, g := range fc.w.gws {
		if g.core != nil && stale(g.generation) {
			return fmt.Sprintf("gateway %d uses generation %d of the map, node %d has %d",
				g.idx+1, g.generation, l.id, newest)
		}
	}
	return ""
}
