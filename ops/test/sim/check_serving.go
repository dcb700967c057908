package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// checkServing checks that every shard that owns names serves a request within serveTimeout.
func (fc *finalChecker) checkServing() {
	w := fc.w
	if len(w.problems) > 0 {
		return
	}
	c := fc.addClient()
	s := c.Open(5 * second)
	fc.canarySession = s.Name
	var left []shard.ID
	fc.tried = []uint32{}
	for _, x := range w.maps.newest.Shards {
		id := shard.ID(x.Id)
		onServed := func() {
			w.record(history.Event{Kind: history.Served, Client: c.Index, Node: -1, Shard: x.Id})
			left = slices.DeleteFunc(left, func(o shard.ID) bool { return o == id })
		}
		if len(x.Owns) > 0 && fc.tryShard(s, id, onServed) {
			left = append(left, id)
			fc.tried = append(fc.tried, x.Id)
		}
	}
	if !w.Until(serveTimeout, func() bool { return len(left) == 0 }) {
		w.violateIfFirst("liveness", fmt.Sprintf("shards %d of %d granted no lock within %v in the healed cluster: %s",
			left, w.lockShards(), serveTimeout, w.clusterStatus()))
	}
}

// tryShard acquires a fresh name of the shard and calls onServed on the grant, even if the name has migrated by
// then. A shard created to isolate a workload lock has no fresh name, and that lock may be held, so there a
// successful Describe suffices. tryShard returns false if it finds no name in the shard.
func (fc *finalChecker) tryShard(s *Session, id shard.ID, onServed func()) bool {
	name := fc.w.nameIn("probe", id, 0)
	if name == "" {
		i := slices.IndexFunc(fc.w.names, func(n lockName) bool { return fc.w.shardOf(n.name) == id })
		if i < 0 {
			return false
		}
		responded, attempts := false, 0
		var poll func()
		poll = func() {
			if responded {
				return
			}
			attempts++
			s.c.describeAt(s.c.gws[attempts%len(s.c.gws)], fc.w.names[i].name, func([]*lockv1.Holder) {
				if !responded {
					responded = true
					onServed()
				}
			})
			s.c.p.later(second, poll)
		}
		poll()
		return true
	}
	g := s.Acquire(Request{Name: name, Wait: 48 * hour})
	g.onGranted = func(g *Grant) {
		onServed()
		g.Release()
	}
	s.c.p.later(serveTimeout/2, func() {
		if g.State == Pending && g.overLimit {
			onServed() // a full shard decides the rejection in its log
		}
	})
	g.onEnded = func(g *Grant) {
		if g.Outcome != history.OK && !g.overLimit {
			fc.w.violateIfFirst("liveness", fmt.Sprintf("the canary of shard %d ended with %s",
				id, outcomeNames[g.Outcome]))
		}
	}
	return true
}
