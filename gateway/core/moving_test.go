package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// This file models migrations step by step: a span is frozen, and then either imported and purged, or
// unfrozen.

// tide is the migration and lease state of a registration.
type tide struct {
	epoch    uint64
	crossed  []uint64 // epochs at which holds or waits migrated in or out
	gone     []uint32 // destinations of completed migrations
	deadline Time     // if the model has a TTL
}

type slice struct {
	names    []string
	from, to *mshard
	imported bool
	left     map[*mreg]Time
	waits    []string // keys of the waits that get MOVED from the source
}

type moves struct {
	w      *sim
	ttl    Time // 0: registrations don't expire
	place  map[string]uint32
	slices []*slice
	gone   map[string]map[uint32]uint32 // destination by name and source shard
	owned  []string                     // names whose ownership List responses report
}

// owns returns selectors for the names in m.owned that the shard owns.
func (m *moves) owns(s *mshard) (out []*placementv1.Selector) {
	if m == nil {
		return nil
	}
	for _, n := range m.owned {
		if m.at(n) == s.id {
			out = append(out, &placementv1.Selector{Prefix: n, HashLast: 1<<64 - 1})
		}
	}
	return out
}

// movable lets the model migrate locks between its shards.
func (w *sim) movable() *moves {
	m := &moves{w: w, place: map[string]uint32{}, gone: map[string]map[uint32]uint32{}}
	for _, s := range w.shards {
		s.moves = m
	}
	return m
}

func (m *moves) at(name string) uint32 {
	if id := m.place[name]; id != 0 {
		return id
	}
	return uint32(hashShard(m.w, name) + 1)
}

func (m *moves) of(name string) *slice {
	if m == nil {
		return nil
	}
	for _, x := range m.slices {
		if slices.Contains(x.names, name) {
			return x
		}
	}
	return nil
}

// leaves reports whether the name is frozen in s.
func (m *moves) leaves(s *mshard, name string) bool {
	x := m.of(name)
	return x != nil && x.from == s
}

// away returns FROZEN, MOVED or NOT_OWNER if s cannot serve the request, and otherwise nil.
func (m *moves) away(s *mshard, req *nodev1.Request) *nodev1.Response {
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
	case *nodev1.Request_Probe:
		if name = q.Probe.Name; name == "" {
			return nil
		}
	case *nodev1.Request_List:
		if slices.ContainsFunc(m.slices, func(x *slice) bool { return x.from == s }) {
			return reject(codes.Unavailable, "FROZEN")
		}
		return nil
	default:
		return nil
	}
	if x := m.of(name); x != nil && x.from == s {
		r := reject(codes.Unavailable, "FROZEN")
		r.MovedTo = x.to.id
		return r
	}
	if m.at(name) == s.id {
		return nil
	}
	if to := m.gone[name][s.id]; to != 0 {
		r := reject(codes.FailedPrecondition, "MOVED")
		r.MovedTo = to
		return r
	}
	return reject(codes.FailedPrecondition, "NOT_OWNER")
}

// marks postpones the end of a hold or wait on a frozen lock until the import or abort, and reports whether
// it did.
func (m *moves) marks(s *mshard, o *outcome) bool {
	if !m.leaves(s, o.name) {
		return false
	}
	o.dead = true
	return true
}

func (m *moves) elsewhere(r *mreg) []uint32 {
	if m == nil {
		return nil
	}
	out := slices.Clone(r.gone)
	for _, x := range m.slices {
		if _, ok := x.left[r]; ok {
			out = append(out, x.to.id)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func (g *mreg) cross() {
	g.epoch++
	g.crossed = append(g.crossed, g.epoch)
}

func (g *mreg) dropped(shard uint32, known []*lockv1.KnownEpoch) bool {
	var since uint64
	for _, k := range known {
		if k.Shard == shard && k.Registration == g.num {
			since = k.Epoch
		}
	}
	return slices.ContainsFunc(g.crossed, func(e uint64) bool { return e > since })
}

func (g *mreg) renewed(s *mshard) {
	if s.moves != nil {
		g.deadline = max(g.deadline, s.clock()+s.moves.ttl)
	}
}

// expire ends the registrations whose leases have run out, and returns the number of holds and waits lost.
func (m *moves) expire() (lost int) {
	for _, s := range m.w.shards {
		for _, r := range s.regs {
			if m.ttl == 0 || !r.live || r.deadline >= m.w.now {
				continue
			}
			for _, o := range r.out {
				if o.state != stateEnded {
					lost++
				}
			}
			s.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
		m.w.news(s)
	}
	return lost
}

// freeze starts a migration. It returns nil unless all names are unfrozen and owned by one shard other than
// the destination.
func (m *moves) freeze(names []string, to *mshard) *slice {
	from := m.w.shards[m.at(names[0])-1]
	for _, n := range names {
		if m.of(n) != nil || m.at(n) != from.id || from == to {
			return nil
		}
	}
	x := &slice{names: names, from: from, to: to, left: map[*mreg]Time{}}
	for _, r := range from.sorted() {
		for k, o := range r.out {
			if slices.Contains(names, o.name) && o.state != stateEnded {
				x.left[r] = r.deadline - m.w.now
				if o.state == stateWaiting {
					x.waits = append(x.waits, fmt.Sprint(from.id, "/", r.num, "/", k))
				}
			}
		}
		if _, ok := x.left[r]; ok {
			r.cross()
		}
	}
	slices.Sort(x.waits)
	m.slices = append(m.slices, x)
	return x
}

func (s *mshard) sorted() []*mreg {
	return slices.DeleteFunc(sortedRegs(s), func(r *mreg) bool { return !r.live })
}

// arrive transfers the span's locks to the destination.
func (m *moves) arrive(x *slice) {
	x.imported = true
	x.to.next = max(x.to.next, x.from.next)
	came := map[*mreg]bool{}
	for _, r := range sortedRegs(x.from) {
		for k, o := range r.out {
			if !slices.Contains(x.names, o.name) {
				continue
			}
			delete(r.out, k)
			if o.dead || !r.live {
				continue
			}
			var g *mreg
			for _, y := range x.to.regs {
				if y.live && y.sess == r.sess {
					g = y
				}
			}
			if g == nil {
				x.to.next++
				g = &mreg{num: x.to.next, sess: r.sess, out: map[string]*outcome{}, live: true}
				x.to.regs[g.num] = g
			}
			g.att = max(g.att, r.att)
			g.out[k], o.reg = o, g
			if o.state != stateEnded {
				g.deadline = max(g.deadline, m.w.now+x.left[r])
				if !came[g] {
					came[g] = true
					g.cross()
				}
			}
		}
	}
	for _, n := range x.names {
		if l := x.from.locks[n]; l != nil {
			x.to.locks[n] = l
			delete(x.from.locks, n)
		}
		m.place[n] = x.to.id
	}
	m.endMarked(x, x.to)
}

func sortedRegs(s *mshard) []*mreg {
	return slices.SortedFunc(maps.Values(s.regs), func(a, b *mreg) int { return cmp.Compare(a.num, b.num) })
}

func (m *moves) endMarked(x *slice, s *mshard) {
	for _, n := range x.names {
		l := s.locks[n]
		if l == nil {
			continue
		}
		l.queue = slices.DeleteFunc(l.queue, func(o *outcome) bool { return o.dead })
		if l.holder != nil && l.holder.dead {
			s.free(l.holder, lockv1.EndReason_END_REASON_REGISTRATION_ENDED)
		}
	}
	m.w.news(s)
}

// leave purges an imported span from the source, or aborts the migration if the span was not imported.
func (m *moves) leave(x *slice) {
	m.slices = slices.DeleteFunc(m.slices, func(y *slice) bool { return y == x })
	for _, r := range sortedRegs(x.from) {
		if _, ok := x.left[r]; ok {
			r.cross()
		}
	}
	if !x.imported {
		m.endMarked(x, x.from)
		return
	}
	for _, n := range x.names {
		if m.gone[n] == nil {
			m.gone[n] = map[uint32]uint32{}
		}
		m.gone[n][x.from.id] = x.to.id
		delete(m.gone[n], x.to.id)
	}
	n := m.w.nodes[x.from.leader-1]
	for _, r := range sortedRegs(x.from) {
		if _, ok := x.left[r]; !ok || !r.live {
			continue
		}
		r.gone = append(r.gone, x.to.id)
		if n.up && n.pushFor[r.sess] {
			n.out = append(n.out, &nodev1.ExchangeResponse{NodeTimeMs: millis(m.w.now), Pushes: []*nodev1.Push{{SessionId: r.sess[:],
				Event: &nodev1.Push_Moved{Moved: &nodev1.Moved{Shard: x.from.id, Registration: r.num, ToShard: x.to.id}}}}})
		}
	}
	for _, k := range x.waits {
		if id, ok := n.waits[k]; ok && n.up {
			delete(n.waits, k)
			r := reject(codes.FailedPrecondition, "MOVED")
			r.Id, r.MovedTo = id, x.to.id
			n.out = append(n.out, &nodev1.ExchangeResponse{NodeTimeMs: millis(m.w.now), Responses: []*nodev1.Response{r}})
		}
	}
}

// step starts, advances or aborts a random migration.
func (m *moves) step(names []string) {
	w := m.w
	if len(m.slices) == 0 || len(m.slices) < 2 && w.rng.IntN(3) == 0 {
		i := w.rng.IntN(len(names))
		m.freeze(names[i:i+1], w.shards[w.rng.IntN(len(w.shards))])
		return
	}
	x := m.slices[w.rng.IntN(len(m.slices))]
	switch {
	case x.imported || w.rng.IntN(4) == 0:
		m.leave(x)
	default:
		m.arrive(x)
	}
}

// finish completes all running migrations.
func (m *moves) finish() {
	for len(m.slices) > 0 {
		if x := m.slices[0]; x.imported {
			m.leave(x)
		} else {
			m.arrive(x)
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

// publish gives the gateway an up-to-date map.
func (m *moves) publish() {
	place := maps.Clone(m.place)
	m.w.m = proto.CloneOf(m.w.m)
	m.w.m.Generation++
	m.w.m.Migrations = nil
	for i, x := range m.slices {
		m.w.m.Migrations = append(m.w.m.Migrations, &placementv1.Migration{Id: uint64(i + 1), FromShard: x.from.id, ToShard: x.to.id})
	}
	m.w.step(Input{Kind: MapUpdate, Map: m.w.m, Router: movedRouter{hashRouter(len(m.w.shards)), place}})
}

// run advances the simulation by d, even if messages remain undelivered.
func (w *sim) run(d time.Duration) {
	for end := w.now + d; w.now < end; {
		if !w.pass() {
			w.advance(end)
		}
	}
}
