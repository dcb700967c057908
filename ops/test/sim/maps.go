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

// mapsSeen records all maps in use, to check that each generation is unique and that no acknowledged change
// is lost.
type mapsSeen struct {
	of    map[uint64]*placementv1.Map // by generation
	acked uint64                      // the highest acknowledged generation
	// newest is the map with the highest generation that any process has used.
	newest *placementv1.Map
	router *shard.Router // for newest; built on demand
}

// shardOf returns the shard that owns a name in the newest map.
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

// observeMap records a map that a process uses, and registers the nodes that joined with it.
func (w *World) observeMap(m *placementv1.Map) {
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

// propose proposes a map change at the meta shard's leader, and returns false if there is none. done may be
// nil, and is not called if the leader crashes.
func (w *World) propose(c placement.Command, done func(worker.MapProposed)) bool {
	l := w.leader(0)
	if l == nil {
		return false
	}
	l.propose(c, done)
	return true
}

func (n *node) propose(c placement.Command, done func(worker.MapProposed)) {
	id := n.registerCall(func(a any) {
		if done != nil {
			done(a.(worker.MapProposed))
		}
	})
	in := n.inbox(0)
	in.MapProposals = append(in.MapProposals, worker.MapProposal{ID: id, Data: placement.EncodeCommand(c)})
}

// observeMapProposal records the result of a map proposal.
func (w *World) observeMapProposal(p *worker.MapProposed) {
	if p.Err != nil {
		return // rejected or ambiguous
	}
	w.stats.MapChanges++
	w.observeMap(p.Map)
	w.maps.acked = max(w.maps.acked, p.Map.Generation)
}

// changeMap proposes a harmless map change, a new HTTP address for a random node, and checks the resulting
// map.
func (w *World) changeMap() bool {
	of, address := uint64(pick(w, w.nodes).id), fmt.Sprintf("gateway%d:7421", w.newCall())
	return w.propose(placement.UpdateNode{Node: of, HTTPAddress: &address}, func(p worker.MapProposed) {
		if p.Err == nil && placement.NodeByID(p.Map, of).HttpAddress != address {
			w.violate("P9", fmt.Sprintf("map generation %d lacks the change that it acknowledged", p.Map.Generation))
		}
	})
}

// mapSources returns the nodes in the gateway's map, those in its own region first. If none of them is
// running, it returns all nodes, which stand in for the configured seeds.
func (g *gateway) mapSources() []*node {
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

// watchMap models the gateway's map watch: it polls one node for a newer map, and switches nodes if that one is
// unreachable.
func (g *gateway) watchMap() {
	w := g.w
	all := g.mapSources()
	n := all[g.mapSource%len(all)]
	if o := w.byID[g.mapAt]; o != nil {
		n, g.mapAt = o, 0
	}
	if !n.running() || n.p.paused || w.net.isCut(g.p.id, n.p.id) || w.net.isCut(n.p.id, g.p.id) {
		g.mapSource++
	} else if m := n.currentMap; m.Generation > g.generation {
		g.p.later(w.net.delay(g.p, n.p)+w.net.delay(n.p, g.p), func() { g.setMap(m) })
	}
	g.p.later(w.between(100*ms, 500*ms), g.watchMap)
}

func (g *gateway) setMap(m *placementv1.Map) {
	if m.Generation <= g.generation {
		return
	}
	g.w.observeMap(m)
	r, err := placement.RouterFromMap(m)
	if err != nil {
		g.w.violate("map", err.Error())
		return
	}
	g.generation = m.Generation
	g.post(gwcore.Input{Kind: gwcore.MapUpdate, Map: m, Router: r})
	g.syncNodeConns(m)
}

// mapsEqual reports whether all nodes and gateways use the newest map, and that map includes all acknowledged
// changes.
func (w *World) mapsEqual() bool { return w.staleMap() == "" }

// staleMap describes why mapsEqual is false, or returns "".
func (w *World) staleMap() string {
	l := w.leader(0)
	if l == nil {
		return "the meta shard has no leader"
	}
	newest := l.currentMap.Generation
	if newest < w.maps.acked {
		return fmt.Sprintf("node %d, which leads the meta shard, has generation %d of the map; %d was acknowledged", l.id, newest, w.maps.acked)
	}
	for _, n := range w.nodes {
		if n.running() && n.currentMap.Generation != newest {
			return fmt.Sprintf("node %d uses generation %d of the map, node %d has %d", n.id, n.currentMap.Generation, l.id, newest)
		}
	}
	for _, g := range w.gws {
		if g.core != nil && g.generation != newest {
			return fmt.Sprintf("gateway %d uses generation %d of the map, node %d has %d", g.idx+1, g.generation, l.id, newest)
		}
	}
	return ""
}
