package sim

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// maxNameAttempts bounds the search for a name in a given shard, which may own only one isolated name.
const maxNameAttempts = 5000

// NameIn returns the k-th name that belongs to a shard.
func (w *World) NameIn(id shard.ID, k int) string { return w.nameIn("name", id, k) }

// nameIn returns the k-th name of the form prefix/N that the shard owns, or "" if it finds too few.
func (w *World) nameIn(prefix string, id shard.ID, k int) string {
	for i := range maxNameAttempts {
		name := fmt.Sprintf("%s/%d", prefix, i)
		if w.shardOf(name) == id {
			if k--; k < 0 {
				return name
			}
		}
	}
	return ""
}

// neighbour derives another name from name, in the same shard if possible.
func (w *World) neighbour(name string) string {
	return cmp.Or(w.nameIn(name+"/kept", w.shardOf(name), 0), name+"/kept")
}

// checkServing checks that every shard that owns names serves a request within serveTimeout.
func (w *World) checkServing() {
	if len(w.problems) > 0 {
		return
	}
	c := w.AddClient()
	c.scripted = true
	s := c.Open(5 * second)
	w.probeSession = s.Name
	var left []shard.ID
	w.probed = []uint32{}
	for _, x := range w.maps.newest.Shards {
		id := shard.ID(x.Id)
		served := func() {
			w.record(history.Event{Kind: history.Served, Client: c.Index, Node: -1, Shard: x.Id})
			left = slices.DeleteFunc(left, func(o shard.ID) bool { return o == id })
		}
		if len(x.Owns) > 0 && w.probe(s, id, served) {
			left = append(left, id)
			w.probed = append(w.probed, x.Id)
		}
	}
	if !w.Until(serveTimeout, func() bool { return len(left) == 0 }) {
		w.violateIfFirst("liveness", fmt.Sprintf("shards %d of %d granted no lock within %v in the healed cluster: %s", left, w.lockShards(), serveTimeout, w.clusterStatus()))
	}
}

// probe acquires a fresh name of the shard and calls served on the grant, even if the name has migrated by
// then. If the shard owns only isolated workload locks, which may be held, a Describe suffices. probe returns
// false if it finds no name in the shard.
func (w *World) probe(s *Session, id shard.ID, served func()) bool {
	name := w.nameIn("probe", id, 0)
	if name == "" {
		i := slices.IndexFunc(w.names, func(n lockName) bool { return w.shardOf(n.name) == id })
		if i < 0 {
			return false
		}
		responded := false
		var poll func()
		poll = func() {
			if responded {
				return
			}
			s.c.describe(w.names[i].name, func([]*lockv1.Holder) {
				if !responded {
					responded = true
					served()
				}
			})
			s.c.p.later(second, poll)
		}
		poll()
		return true
	}
	g := s.Acquire(core.Request{Name: name, Wait: 48 * hour})
	g.granted = func(g *Grant) {
		served()
		g.Release()
	}
	g.ended = func(g *Grant) {
		if g.Outcome != history.OK {
			w.violateIfFirst("liveness", fmt.Sprintf("the probe of shard %d ended with %s", id, outcomeNames[g.Outcome]))
		}
	}
	return true
}
