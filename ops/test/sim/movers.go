package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Migration faults model admins who split and merge shards and isolate locks. With few shards, names soon
// return to a previous owner while delayed steps of the earlier migration are still in flight.

// maxExtraShards bounds the number of shards that migration faults add.
const maxExtraShards = 6

// cancelMigration cancels a random migration in progress.
func (w *World) cancelMigration() bool {
	m := w.maps.newest
	return len(m.Migrations) > 0 &&
		w.propose(placement.CancelOperator{Operator: pick(w, m.Migrations).Id, Reason: "the simulator says so"}, nil)
}

// startMigration proposes a random split, merge or isolation, depending on the fault's kind.
func (w *World) startMigration(f Fault) bool {
	m := w.maps.newest
	var candidates []*placementv1.Shard // shards that own names and are not migrating
	for _, s := range m.Shards[1:] {
		if len(s.Owns) > 0 && placement.MigrationOf(m, s.Id) == nil {
			candidates = append(candidates, s)
		}
	}
	if len(candidates) == 0 {
		return false
	}
	from := pick(w, candidates)
	c := placement.BeginMigration{From: from.Id, Reason: "the simulator says so", By: "somebody", StartedUnixMS: uint64(w.procs[0].wallMS())}
	if f == FaultIsolate {
		name := w.randomName().name
		i := slices.IndexFunc(candidates, func(s *placementv1.Shard) bool { return shard.ID(s.Id) == w.shardOf(name) })
		if i < 0 {
			return false
		}
		from = candidates[i]
		c.From, c.Kind, c.Names = from.Id, placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, selectName(name)
	}
	others := slices.DeleteFunc(candidates, func(s *placementv1.Shard) bool { return s == from || s.Region != from.Region })
	atLimit := len(w.lockShards()) >= w.cfg.Shards*w.cfg.Regions+maxExtraShards
	switch f {
	case FaultSplit:
		c.Kind, c.Names = placementv1.MigrationKind_MIGRATION_KIND_SPLIT, w.randomSplit(placement.Selectors(from))
	case FaultMerge:
		if len(others) == 0 {
			return false
		}
		c.Kind, c.Names, c.To = placementv1.MigrationKind_MIGRATION_KIND_MERGE, placement.Selectors(from), pick(w, others).Id
		return w.propose(c, nil)
	}
	switch l := w.leader(shard.ID(c.From)); {
	case len(others) > 0 && (w.rng.IntN(2) == 0 || atLimit):
		c.To = pick(w, others).Id // a shard that already owns names
	case l == nil || atLimit:
		return false
	default:
		c.Founder = uint64(l.id) // used if there is no empty shard to reuse
	}
	return w.propose(c, nil)
}

// selectName returns the selectors that isolate one name.
func selectName(name string) []shard.Selector {
	h := shard.HashName(name)
	return []shard.Selector{{Prefix: name, HashFirst: h, HashLast: h}}
}

// keepMigrating continues the seed's migration and pin faults after the fault phase, so that migrations are
// also checked in a healthy cluster.
func (w *World) keepMigrating(until Time) {
	var kinds []Fault
	for _, f := range []Fault{FaultSplit, FaultMerge, FaultIsolate, FaultCancelMigration, FaultPin} {
		if w.cfg.Driver && w.cfg.Faults.Weights[f] > 0 {
			kinds = append(kinds, f)
		}
	}
	if len(kinds) == 0 {
		return
	}
	w.after(w.exp(5*second), func() {
		if w.now < until {
			if f := pick(w, kinds); f == FaultPin {
				w.changePin()
			} else {
				w.startMigration(f)
			}
			w.keepMigrating(until)
		}
	})
}

// randomSplit returns a random upper part of the hash range of one of the selectors.
func (w *World) randomSplit(owns []shard.Selector) []shard.Selector {
	s := pick(w, owns)
	if size := s.HashLast - s.HashFirst; size > 0 {
		s.HashFirst += 1 + w.rng.Uint64N(size)
	}
	return []shard.Selector{s}
}

// disruptMigration arms a fault that fires shortly after the next span is frozen. The fault is one of:
//   - a partition of the source's region;
//   - a crash, pause or leadership transfer of the source or destination leader;
//   - a partition from source to destination, with a paused client;
//   - a partition from a gateway to the destination.
func (w *World) disruptMigration() {
	if w.onFrozen != nil {
		return
	}
	w.onFrozen = func(from, to shard.ID) {
		w.after(w.upTo(w.upTo(200*ms)), func() {
			a, b := w.leader(from), w.leader(to)
			if w.phase == nil || a == nil || b == nil {
				return
			}
			w.countFault(FaultDuringFreeze)
			if x, y := a.p.region, b.p.region; x != y && w.rng.IntN(2) == 0 {
				outbound := w.rng.IntN(3)
				w.undoAfter(ms+w.upTo(w.upTo(40*second)), w.CutRegion(x, outbound > 0, outbound < 2))
				return
			}
			n, id := a, from
			if w.rng.IntN(2) == 0 {
				n, id = b, to
			}
			switch w.rng.IntN(5) {
			case 0:
				n.crash(false)
				w.undoAfter(ms+w.upTo(3*second), n.restart)
			case 1:
				n.p.pause(false)
				w.undoAfter(ms+w.upTo(8*second), n.p.resume)
			case 2:
				w.transfer(n, id, w.randomReplicaNode(id).id)
			case 3:
				w.net.cutOneWay(a.p.id, b.p.id, 1)
				w.undoAfter(second+w.upTo(10*second), func() { w.net.cutOneWay(a.p.id, b.p.id, -1) })
				if c := pick(w, w.Clients); c.p.up {
					c.p.pause(false)
					w.undoAfter(second+w.upTo(10*second), c.p.resume)
				}
			case 4:
				g := pick(w, w.gws).p
				w.net.cutOneWay(g.id, b.p.id, 1)
				w.undoAfter(2*second+w.upTo(15*second), func() { w.net.cutOneWay(g.id, b.p.id, -1) })
			}
		})
	}
	w.undoAfter(20*second, func() { w.onFrozen = nil })
}
