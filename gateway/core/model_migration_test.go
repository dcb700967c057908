package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// This file models migrations step by step: a span is frozen, and then either imported and purged, or
// unfrozen. The destination receives the locks with the purge, which includes the activation.

type span struct {
	names    []string
	from, to *modelShard
	imported bool
	members  map[*modelRegistration]bool
	waits    []string // keys of the waits that get MOVED from the source
}

type migrator struct {
	w       *sim
	ttl     Time // 0: registrations don't expire
	owners  map[string]uint32
	spans   []*span
	movedTo map[string]map[uint32]uint32 // destination by name and source shard
	owned   []string                     // names whose ownership List responses report
}

// owns returns selectors for the names in m.owned that the shard owns.
func (m *migrator) owns(s *modelShard) (out []*placementv1.Selector) {
	if m == nil {
		return nil
	}
	for _, n := range m.owned {
		if m.ownerOf(n) == s.id {
			out = append(out, &placementv1.Selector{Prefix: n, HashLast: 1<<64 - 1})
		}
	}
	return out
}

// enableMigrations lets the model migrate locks between its shards.
func (w *sim) enableMigrations() *migrator {
	m := &migrator{w: w, owners: map[string]uint32{}, movedTo: map[string]map[uint32]uint32{}}
	for _, s := range w.shards {
		s.migrator = m
	}
	return m
}

func (m *migrator) ownerOf(name string) uint32 {
	if id := m.owners[name]; id != 0 {
		return id
	}
	return uint32(hashShard(m.w, name) + 1)
}

func (m *migrator) spanOf(name string) *span {
	if m == nil {
		return nil
	}
	for _, x := range m.spans {
		if slices.Contains(x.names, name) {
			return x
		}
	}
	return nil
}

// isFrozen reports whether the name is frozen in s.
func (m *migrator) isFrozen(s *modelShard, name string) bool {
	x := m.spanOf(name)
	return x != nil && x.from == s
}

// checkOwnership returns FROZEN, MOVED or NOT_OWNER if s cannot serve the request, and otherwise nil.
func (m *migrator) checkOwnership(s *modelShard, req *nodev1.Request) *nodev1.Response {
	if m == nil {
		return nil
	}
	var name string
	switch q := req.Op.(type) {
	case *nodev1.Request_Acquire:
		name = q.Acquire.Name
	case *nodev1.Request_Cancel:
		name = q.Cancel.Name
	case *nodev1.Request_Release:
		name = q.Release.Name
	case *nodev1.Request_ForceRelease:
		name = q.ForceRelease.Name
	case *nodev1.Request_Describe:
		name = q.Describe.Name
	case *nodev1.Request_List:
		if slices.ContainsFunc(m.spans, func(x *span) bool { return x.from == s }) {
			return reject(codes.Unavailable, "FROZEN")
		}
		return nil
	default:
		return nil
	}
	if x := m.spanOf(name); x != nil && x.from == s {
		r := reject(codes.Unavailable, "FROZEN")
		r.MovedTo = x.to.id
		return r
	}
	if m.ownerOf(name) == s.id {
		return nil
	}
	if to := m.movedTo[name][s.id]; to != 0 {
		r := reject(codes.FailedPrecondition, "MOVED")
		r.MovedTo = to
		return r
	}
	return reject(codes.FailedPrecondition, "NOT_OWNER")
}

// deferEnd postpones the end of a hold or wait on a frozen lock until the import or abort, and reports whether
// it did.
func (m *migrator) deferEnd(s *modelShard, o *modelAcquire) bool {
	if !m.isFrozen(s, o.name) {
		return false
	}
	o.dead = true
	return true
}

func (g *modelRegistration) renew(s *modelShard) {
	if s.migrator != nil {
		g.deadline = max(g.deadline, s.clock()+s.migrator.ttl)
	}
}

// expire ends the registrations whose leases have run out, and returns the number of holds and waits lost.
func (m *migrator) expire() (lost int) {
	for _, s := range m.w.shards {
		for _, r := range s.regs {
			if m.ttl == 0 || !r.live || r.deadline >= m.w.now {
				continue
			}
			for _, o := range r.acquires {
				if o.state != stateEnded {
					lost++
				}
			}
			s.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
		m.w.notify(s)
	}
	return lost
}

// freeze starts a migration. It returns nil unless all names are unfrozen and owned by one shard other than
// the destination.
func (m *migrator) freeze(names []string, to *modelShard) *span {
	from := m.w.shards[m.ownerOf(names[0])-1]
	for _, n := range names {
		if m.spanOf(n) != nil || m.ownerOf(n) != from.id || from == to {
			return nil
		}
	}
	x := &span{names: names, from: from, to: to, members: map[*modelRegistration]bool{}}
	for _, r := range from.liveRegs() {
		for k, o := range r.acquires {
			if slices.Contains(names, o.name) && o.state != stateEnded {
				x.members[r] = true
				if o.state == stateWaiting {
					x.waits = append(x.waits, fmt.Sprint(from.id, "/", r.num, "/", k))
				}
			}
		}
	}
	slices.Sort(x.waits)
	m.spans = append(m.spans, x)
	return x
}

func (s *modelShard) liveRegs() []*modelRegistration {
	return slices.DeleteFunc(sortedRegs(s), func(r *modelRegistration) bool { return !r.live })
}

// importSpan decides that the span will migrate.
func (m *migrator) importSpan(x *span) { x.imported = true }

// transfer moves the span's locks to the destination.
func (m *migrator) transfer(x *span) {
	x.to.next = max(x.to.next, x.from.next)
	for _, r := range sortedRegs(x.from) {
		for k, o := range r.acquires {
			if !slices.Contains(x.names, o.name) {
				continue
			}
			delete(r.acquires, k)
			if o.dead || !r.live {
				continue
			}
			if o.state != stateEnded {
				r.markAffected(o) // endSpan raises the epoch
			}
			g := x.to.lookup(r.sess)
			if g == nil {
				g = x.to.addRegistration(r.sess)
			}
			g.acquires[k], o.reg = o, g
			if o.state != stateEnded {
				g.deadline = max(g.deadline, r.deadline)
			}
		}
	}
	for _, n := range x.names {
		if l := x.from.locks[n]; l != nil {
			x.to.locks[n] = l
			delete(x.from.locks, n)
		}
		m.owners[n] = x.to.id
	}
	m.endDeferred(x, x.to)
}

func sortedRegs(s *modelShard) []*modelRegistration {
	return slices.SortedFunc(maps.Values(s.regs), func(a, b *modelRegistration) int {
		return cmp.Compare(a.num, b.num)
	})
}

func (m *migrator) endDeferred(x *span, s *modelShard) {
	for _, n := range x.names {
		l := s.locks[n]
		if l == nil {
			continue
		}
		l.queue = slices.DeleteFunc(l.queue, func(o *modelAcquire) bool { return o.dead })
		if l.holder != nil && l.holder.dead {
			s.free(l.holder, nodev1.EndReason_END_REASON_REGISTRATION_ENDED)
		}
	}
	m.w.notify(s)
}

// endSpan purges an imported span from the source, or aborts the migration if the span was not imported.
func (m *migrator) endSpan(x *span) {
	m.spans = slices.DeleteFunc(m.spans, func(y *span) bool { return y == x })
	if !x.imported {
		m.endDeferred(x, x.from)
		return
	}
	m.transfer(x)
	for _, n := range x.names {
		if m.movedTo[n] == nil {
			m.movedTo[n] = map[uint32]uint32{}
		}
		m.movedTo[n][x.from.id] = x.to.id
		delete(m.movedTo[n], x.to.id)
	}
	n := m.w.nodes[x.from.leader-1]
	for _, r := range sortedRegs(x.from) {
		if x.members[r] {
			r.epoch++
			r.movedTo = append(r.movedTo, x.to.id)
		}
	}
	for _, k := range x.waits {
		if id, ok := n.waits[k]; ok && n.up {
			delete(n.waits, k)
			r := reject(codes.FailedPrecondition, "MOVED")
			r.Id, r.MovedTo = id, x.to.id
			n.out = append(n.out, &nodev1.ExchangeResponse{
				NodeTimeMs: millis(m.w.now), Responses: []*nodev1.Response{r},
			})
		}
	}
}

// step starts, advances or aborts a random migration.
func (m *migrator) step(names []string) {
	w := m.w
	if len(m.spans) == 0 || len(m.spans) < 2 && w.rng.IntN(3) == 0 {
		i := w.rng.IntN(len(names))
		m.freeze(names[i:i+1], w.shards[w.rng.IntN(len(w.shards))])
		return
	}
	x := m.spans[w.rng.IntN(len(m.spans))]
	switch {
	case x.imported || w.rng.IntN(4) == 0:
		m.endSpan(x)
	default:
		m.importSpan(x)
	}
}

// finish completes all running migrations.
func (m *migrator) finish() {
	for len(m.spans) > 0 {
		if x := m.spans[0]; x.imported {
			m.endSpan(x)
		} else {
			m.importSpan(x)
		}
	}
}

// movedRouter overrides hashRouter for migrated names.
type movedRouter struct {
	hashRouter
	place map[string]uint32
}

func (r movedRouter) Route(name string) (shard.ID, bool) {
	if id := r.place[name]; id != 0 {
		return shard.ID(id), true
	}
	return r.hashRouter.Route(name)
}

// nextMap starts a new generation of the cluster's map, which the caller may modify, without telling the gateway.
func (w *sim) nextMap() *placementv1.Map {
	w.m = proto.CloneOf(w.m)
	w.m.Generation++
	return w.m
}

// publish gives the gateway an up-to-date map.
func (m *migrator) publish() {
	place := maps.Clone(m.owners)
	m.w.nextMap().Migrations = nil
	for i, x := range m.spans {
		m.w.m.Migrations = append(m.w.m.Migrations, &placementv1.Migration{
			Id: uint64(i + 1), FromShard: x.from.id, ToShard: x.to.id,
		})
	}
	m.w.step(Input{Kind: MapUpdate, Map: m.w.m, Router: movedRouter{hashRouter(len(m.w.shards)), place}})
}

// run advances the simulation by d, even if messages remain undelivered.
func (w *sim) run(d time.Duration) {
	for end := w.now + d; w.now < end; {
		if !w.deliverOne() {
			w.advance(end)
		}
	}
}
