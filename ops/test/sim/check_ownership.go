package sim

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// ownershipChecker tracks the names that each shard owns according to its most advanced replica. It checks
// that no two shards serve the same name and that every name has an owner, possibly in a frozen span.
type ownershipChecker struct {
	w       *World
	all     []*shardOwnership // in order of first appearance
	byShard map[shard.ID]*shardOwnership
	// frozen maps each frozen span to the time at which it was frozen.
	frozen map[spanID]Time
	// laterChunks maps a span to the number of its import chunks after the first.
	laterChunks map[spanID]uint32
	// healthyFrom is the time after which no fault is active and no delayed message is in flight.
	healthyFrom Time
	// changes counts the ownership changes observed in all shards.
	changes int
}

type shardOwnership struct {
	id         shard.ID
	generation uint64
	applied    uint64 // the highest index that any replica has applied
	owns       []shard.Selector
	serves     []shard.Selector // the owned names that are not in a frozen span
	incoming   []shard.Selector // the names in imported spans that are not active yet
	spans      map[uint64][]shard.SpanState
	latest     *shard.Machine // the state of the replica that reached applied
	// rollback is set from the admin's request to recover the shard until it has restarted.
	rollback *rollback
	// discarded is set from the promotion of the shard's region until the shard has given up its names.
	discarded bool
}

type spanID struct {
	from      shard.ID
	migration uint64
	span      uint32
}

// maxFreeze, plus ten WAN round trips, bounds how long a migration span may stay frozen in a healthy cluster.
// It allows for the source shard's one-second timeout and the abort that follows. Each further chunk adds a call and a
// commit.
const maxFreeze = 3 * second

func newOwnershipChecker(w *World, m *placementv1.Map) ownershipChecker {
	o := ownershipChecker{
		w: w, byShard: map[shard.ID]*shardOwnership{}, frozen: map[spanID]Time{}, healthyFrom: 1<<63 - 1,
		laterChunks: map[spanID]uint32{},
	}
	for _, s := range m.Shards[1:] {
		x := o.get(shard.ID(s.Id))
		x.owns = placement.Selectors(s)
		x.serves = x.owns
	}
	return o
}

func (oc *ownershipChecker) get(id shard.ID) *shardOwnership {
	x := oc.byShard[id]
	if x == nil {
		x = &shardOwnership{id: id}
		oc.byShard[id] = x
		oc.all = append(oc.all, x)
	}
	return x
}

// observe checks the ownership invariants after a replica has applied entries.
func (oc *ownershipChecker) observe(id shard.ID, m *shard.Machine) {
	o := oc.get(id)
	if m == nil {
		return
	}
	if m.Generation() > o.generation+shard.RecoveryJump/2 {
		oc.w.observeRecovery(o, m)
	}
	if m.Applied() > o.applied && m.Generation() >= o.generation {
		o.applied, o.latest = m.Applied(), m
	}
	if o.discarded && len(m.Selectors()) == 0 {
		// The rest of its old log can still give names to a returning shard, which serves none before its assignment.
		a := placement.ShardByID(oc.w.maps.newest, uint32(id)).GetAssignment()
		o.discarded = a != nil && m.CompletedBelow() <= a.Id
	}
	if o.discarded || m.Generation() <= o.generation {
		return
	}
	oc.changes++
	o.generation = m.Generation()
	oc.observeSpans(o, m)
	o.owns, o.serves, o.incoming = m.Selectors(), m.Selectors(), nil
	for _, f := range m.FrozenSpans() {
		o.serves = shard.Without(o.serves, f.Selector)
		if f.Incoming {
			o.incoming = append(o.incoming, f.Selector)
		}
	}
	disaster := oc.w.faults.disaster != nil
	for _, p := range oc.all {
		// A shard without a quorum serves nothing. One that has just restarted is compared when it applies an entry.
		if p == o || disaster && (oc.w.leader(p.id) == nil || oc.awaitsRecovery(p.id)) {
			continue
		}
		for _, a := range o.serves {
			if slices.ContainsFunc(p.serves, a.Overlaps) {
				oc.w.violate("P1", fmt.Sprintf("shards %d and %d both serve names of %+v", id, p.id, a))
			}
		}
	}
	if !disaster {
		oc.checkOwned()
	}
}

// awaitsRecovery reports whether a shard's leader, which must exist, has a recovered state that observe has not seen.
func (oc *ownershipChecker) awaitsRecovery(id shard.ID) bool {
	return oc.w.leader(id).loopOf(id).w.Machine(id).Generation() > oc.get(id).generation+shard.RecoveryJump/2
}

// checkOwned checks that every name has an owner.
func (oc *ownershipChecker) checkOwned() {
	unowned := []shard.Selector{allNames}
	for _, o := range oc.all {
		unowned = shard.WithoutAll(unowned, o.owns)
	}
	if len(unowned) > 0 {
		oc.w.violate("owners", fmt.Sprintf("no shard owns %+v", unowned))
	}
}

var allNames = shard.Selector{HashLast: 1<<64 - 1}

// observeSpans counts span state transitions, measures freeze times and fires the onFrozen fault hook.
func (oc *ownershipChecker) observeSpans(o *shardOwnership, m *shard.Machine) {
	now := map[uint64][]shard.SpanState{}
	for _, h := range m.Migrations() {
		now[h.ID] = h.Spans
		for i, state := range h.Spans {
			before := shard.SpanUnknown
			if old := o.spans[h.ID]; i < len(old) {
				before = old[i]
			}
			if state == before {
				continue
			}
			oc.w.stats.Spans[state]++
			if state == shard.SpanUnfrozen {
				oc.w.cover(pathAbortedSpan)
			}
			if f := oc.w.faults.onSpanChange; f != nil {
				f(o.id, h.Peer)
			}
			k := spanID{o.id, h.ID, uint32(i + 1)}
			if h.Incoming {
				k.from = h.Peer
			}
			if state == shard.SpanFrozen {
				oc.frozen[k] = oc.w.now
				oc.w.markMilestone(pathRestoreInMigration, nil)
				oc.w.changeLimitDuringFreeze()
				if f := oc.w.faults.onFrozen; f != nil {
					oc.w.faults.onFrozen = nil
					f(o.id, h.Peer)
				}
			} else if since, ok := oc.frozen[k]; ok && (state == shard.SpanUnfrozen || state == shard.SpanActive) {
				delete(oc.frozen, k)
				oc.checkFreezeTime(k, since)
			}
		}
	}
	o.spans = now
}

// observeStep counts the chunks that a source sends.
func (oc *ownershipChecker) observeStep(m *shard.Migration) {
	if k := (spanID{m.Peer, m.ID, m.Span}); m.Chunk > 1 {
		oc.laterChunks[k] = max(oc.laterChunks[k], m.Chunk-1)
	}
}

func (oc *ownershipChecker) checkFreezeTime(k spanID, since Time) {
	w := oc.w
	if since < oc.healthyFrom {
		return
	}
	w.stats.MaxFreeze = max(w.stats.MaxFreeze, w.now-since)
	perChunk := 2*w.maxWANRTT() + 4*(w.cfg.Latency+w.cfg.Jitter+w.cfg.Sync)
	if w.now-since > maxFreeze+10*w.maxWANRTT()+Time(oc.laterChunks[k])*perChunk {
		w.violate("pause", fmt.Sprintf("span %d of migration %d of shard %d was frozen for %v without any fault",
			k.span, k.migration, k.from, w.now-since))
	}
}

// mismatch describes an unfinished migration or a shard whose ownership differs from m. It returns "" if
// there is neither.
func (oc *ownershipChecker) mismatch(m *placementv1.Map) string {
	for _, h := range m.Migrations {
		return fmt.Sprintf("migration %d from shard %d to %d has not ended", h.Id, h.FromShard, h.ToShard)
	}
	for _, o := range oc.all {
		listed := placement.Selectors(placement.ShardByID(m, uint32(o.id)))
		outside := func(of []shard.Selector) func(shard.Selector) bool {
			return func(x shard.Selector) bool { return !shard.Covers(of, x) }
		}
		if slices.ContainsFunc(listed, outside(o.serves)) || slices.ContainsFunc(o.owns, outside(listed)) {
			return fmt.Sprintf("shard %d owns %+v, of which it serves %+v; the map says %+v",
				o.id, o.owns, o.serves, listed)
		}
	}
	return ""
}

// watchFrozenQueue checks that a frozen lock's queue does not change until its span is purged or unfrozen. The
// destination may already have imported the queue.
func (w *World) watchFrozenQueue(id shard.ID, name string) {
	m := w.currentState(id)
	if m == nil {
		return
	}
	if place, _ := m.Locate(name); place != shard.LocationFrozen {
		return
	}
	generation, waiters := m.Generation(), m.Describe(name).Waiters
	w.after(200*ms, func() {
		if now := m.Describe(name).Waiters; m.Generation() == generation && now != waiters {
			w.violate("P5", fmt.Sprintf("frozen lock %s went from %d to %d waiters", name, waiters, now))
		}
		w.watchFrozenQueue(id, name)
	})
}
