package sim

import (
	"fmt"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// How the placement map gets about: node/host and gateway/maps.go. Nodes keep on
// disk what they use; gateways follow one node, and another when it falls silent.

// mapsSeen judges the maps in use: there is one of each generation, and what
// was acknowledged is in it.
type mapsSeen struct {
	of    map[uint64]*placementv1.Map // by generation
	acked uint64                      // the greatest generation that was acknowledged
	// newest is in use somewhere. What comes and goes later is listed by it.
	newest *placementv1.Map
	router *shard.Router // of the newest, made when somebody asks
}

// shardOf is the shard that has a name by the newest map.
func (w *World) shardOf(name string) shard.ID {
	s := &w.maps
	if s.router == nil || s.router.Generation() != s.newest.Generation {
		var err error
		if s.router, err = placement.RouterFromMap(s.newest); err != nil {
			panic(err)
		}
	}
	id, _ := s.router.Route(name)
	return id
}

func (w *World) sawMap(m *placementv1.Map) {
	o := w.maps.of[m.Generation]
	if o == nil {
		w.maps.of[m.Generation] = m
		if m.Generation > w.maps.newest.GetGeneration() {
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
		return
	}
	if o != m && !proto.Equal(o, m) {
		w.violate("P9", fmt.Sprintf("two different placement maps have generation %d", m.Generation))
	}
}

// propose changes the map as one who asks the leader of the meta shard does; false
// if there is none. answered may be nil, and is not called if that node dies.
func (w *World) propose(c placement.Command, answered func(worker.MapProposed)) bool {
	l := w.leader(0)
	if l == nil {
		return false
	}
	l.propose(c, answered)
	return true
}

func (n *node) propose(c placement.Command, answered func(worker.MapProposed)) {
	id := n.begin(func(a any) {
		if answered != nil {
			answered(a.(worker.MapProposed))
		}
	})
	lp := n.loopOf(0)
	lp.in.MapProposals = append(lp.in.MapProposals, worker.MapProposal{ID: id, Data: placement.EncodeCommand(c)})
	lp.wake()
}

// acknowledged: a change of the map has an answer.
func (w *World) acknowledged(p *worker.MapProposed) {
	if p.Err != nil {
		return // it may have an effect, or none
	}
	w.stats.MapChanges++
	w.sawMap(p.Map)
	w.maps.acked = max(w.maps.acked, p.Map.Generation)
}

// changeMap proposes that a node has its gateway elsewhere now.
func (w *World) changeMap() bool {
	of, address := uint64(pick(w, w.nodes).id), fmt.Sprintf("gateway%d:7421", w.newCall())
	return w.propose(placement.UpdateNode{Node: of, HTTPAddress: &address}, func(p worker.MapProposed) {
		if p.Err == nil && placement.NodeByID(p.Map, of).HttpAddress != address {
			w.violate("P9", fmt.Sprintf("a change of the map was acknowledged with generation %d, which does not have it", p.Map.Generation))
		}
	})
}

// nearFirst are the nodes of the gateway's map, those of its region first. If none of them
// runs any more, or it has no map, they are all that there ever were, as seeds.
func (g *gateway) nearFirst() []*node {
	m := g.w.maps.of[g.generation]
	all := slices.DeleteFunc(slices.Clone(g.w.nodes), func(n *node) bool { return placement.NodeByID(m, uint64(n.id)) == nil })
	if !slices.ContainsFunc(all, (*node).running) {
		all = slices.Clone(g.w.nodes)
	}
	far := func(n *node) int {
		if n.p.region == g.p.region {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(all, func(a, b *node) int { return far(a) - far(b) })
	return all
}

// follow asks the node that the gateway follows whether it has a newer map.
func (g *gateway) follow() {
	w := g.w
	all := g.nearFirst()
	n := all[g.follows%len(all)]
	if o := w.byID[g.mapAt]; o != nil {
		n, g.mapAt = o, 0
	}
	if !n.running() || n.p.paused || w.net.isCut(g.p.id, n.p.id) || w.net.isCut(n.p.id, g.p.id) {
		g.follows++
	} else if m := n.placed; m.Generation > g.generation {
		g.p.later(w.net.delay(g.p, n.p)+w.net.delay(n.p, g.p), func() { g.adopt(m) })
	}
	g.p.later(w.between(100*ms, 500*ms), g.follow)
}

func (g *gateway) adopt(m *placementv1.Map) {
	if m.Generation <= g.generation {
		return
	}
	g.w.sawMap(m)
	r, err := placement.RouterFromMap(m)
	if err != nil {
		g.w.violate("map", err.Error())
		return
	}
	g.generation = m.Generation
	g.post(gwcore.Input{Kind: gwcore.MapUpdate, Map: m, Router: r})
	g.nodesOf(m)
}

// mapsEqual: everybody uses the newest map, and it is not older than what was
// acknowledged.
func (w *World) mapsEqual() bool { return w.staleMap() == "" }

func (w *World) staleMap() string {
	l := w.leader(0)
	if l == nil {
		return "the meta shard has no leader"
	}
	newest := l.placed.Generation
	if newest < w.maps.acked {
		return fmt.Sprintf("node %d, which leads the meta shard, has generation %d of the map; %d was acknowledged", l.id, newest, w.maps.acked)
	}
	for _, n := range w.nodes {
		if n.running() && n.placed.Generation != newest {
			return fmt.Sprintf("node %d uses generation %d of the map, node %d has %d", n.id, n.placed.Generation, l.id, newest)
		}
	}
	for _, g := range w.gws {
		if g.core != nil && g.generation != newest {
			return fmt.Sprintf("gateway %d uses generation %d of the map, node %d has %d", g.idx+1, g.generation, l.id, newest)
		}
	}
	return ""
}
