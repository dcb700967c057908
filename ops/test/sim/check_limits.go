package sim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks the counted locks of the workload against the history of the settings, after each step in which a
// replica is the first to apply an entry:
//
//   - A lock in use has the limit of a version of the settings. It never returns to an earlier version, and once a
//     change has been confirmed, it has no version before that change.
//   - No grant takes the permits in use above the limit in force. If a step has applied several entries, that is the
//     highest of the lock's previous limit and the limits that the step's stamps can have had.
//   - The first waiter is not queued if the limit admits it, and no waiter needs more than a limit that is not 0.
//   - In the healed cluster, the newest settings reach every lock, and a confirmation succeeds.
//
// A recovery of a lock shard or a promotion can bring back old limits, so it voids the confirmations that began before.

// limitVersion is one version of the settings.
type limitVersion struct {
	generation uint64
	limits     map[string]uint32 // by pattern
}

// lookup returns the limit of the most specific pattern that matches a name.
func (v limitVersion) lookup(name string) (limit uint32, ok bool) {
	limit, ok = v.limits[name]
	for n := len(name); n >= 0 && !ok && len(v.limits) > 0; n-- {
		limit, ok = v.limits[name[:n]+"*"]
	}
	return limit, ok
}

// limitOf returns the highest limit that a lock of the workload can have under the version.
func (v limitVersion) limitOf(n lockName) uint32 {
	if limit, ok := v.lookup(n.name); ok {
		return limit
	}
	return n.limit
}

// watchedLock is a counted lock as of its latest observation.
type watchedLock struct {
	inUse, frozen bool
	limit         uint32
	lastToken     shard.Token
	// floor is the generation of the earliest version that the lock may still have.
	floor uint64
	// rolledBack is set from a rollback until the next observation, whose holds are not new.
	rolledBack bool
}

type limitChecker struct {
	w        *World
	versions []limitVersion // by ascending generation, from 0
	locks    map[string]*watchedLock
	// seen has the applied index and the generation of limits of each shard at its latest observation.
	seen      map[shard.ID]struct{ applied, generation uint64 }
	rollbacks int // the elements of World.rollbacks that the locks reflect
}

func newLimitChecker(w *World) *limitChecker {
	return &limitChecker{
		w: w, versions: []limitVersion{{}}, locks: map[string]*watchedLock{},
		seen: map[shard.ID]struct{ applied, generation uint64 }{},
	}
}

func (lc *limitChecker) violate(format string, args ...any) {
	lc.w.violateIfFirst("limits", fmt.Sprintf(format, args...))
}

func (lc *limitChecker) search(generation uint64) (int, bool) {
	return slices.BinarySearchFunc(lc.versions, generation, func(v limitVersion, g uint64) int {
		return cmp.Compare(v.generation, g)
	})
}

// between returns the versions whose generations are in a closed interval.
func (lc *limitChecker) between(first, last uint64) []limitVersion {
	i, _ := lc.search(first)
	j, _ := lc.search(last + 1)
	return lc.versions[i:max(i, j)]
}

func (lc *limitChecker) observeMap(m *placementv1.Map) {
	v := limitVersion{m.LimitsGeneration, map[string]uint32{}}
	for _, l := range m.GetSettings().GetLimits().GetLimits() {
		v.limits[l.Pattern] = l.Permits
	}
	if i, known := lc.search(v.generation); !known {
		lc.versions = slices.Insert(lc.versions, i, v)
	} else if !maps.Equal(lc.versions[i].limits, v.limits) {
		lc.violate("map %d changes the limits, but keeps their generation %d", m.Generation, v.generation)
	}
}

// highest returns the highest limit that a lock can have had so far, if an acquire passes the given limit.
func (lc *limitChecker) highest(name string, passed uint32) uint32 {
	if i := slices.IndexFunc(lc.w.names, func(n lockName) bool { return n.name == name }); i >= 0 && passed == 0 {
		passed = lc.w.names[i].limit
	}
	for _, v := range lc.versions[1:] {
		limit, _ := v.lookup(name)
		passed = max(passed, limit)
	}
	return passed
}

// lock returns the state of a lock, after voiding what the rollbacks so far have voided.
func (lc *limitChecker) lock(name string) *watchedLock {
	if lc.rollbacks < len(lc.w.rollbacks) {
		lc.rollbacks = len(lc.w.rollbacks)
		clear(lc.locks)
		clear(lc.seen)
	}
	if lc.locks[name] == nil {
		lc.locks[name] = &watchedLock{rolledBack: lc.rollbacks > 0}
	}
	return lc.locks[name]
}

// applied checks a replica that has applied entries. The ownership checker must have observed that replica.
func (lc *limitChecker) applied(m *shard.Machine) {
	w := lc.w
	if m == nil || !w.changesLimits() && len(lc.versions) == 1 {
		return
	}
	if o := w.ownership.get(m.ID()); o.latest != m || o.discarded || lc.seen[m.ID()].applied == m.Applied() {
		return
	}
	for _, n := range w.names {
		if n.limit > 0 && m.Owns(n.name) {
			lc.observeLock(m, n)
		}
	}
	lc.seen[m.ID()] = struct{ applied, generation uint64 }{m.Applied(), m.LimitsGeneration()}
}

func (lc *limitChecker) observeLock(m *shard.Machine, n lockName) {
	l, v := lc.lock(n.name), m.Describe(n.name)
	place, _ := m.Locate(n.name)
	lc.checkGrants(m, n, l, &v)
	newest := lc.versions[len(lc.versions)-1]
	if l.frozen && l.inUse && place == shard.LocationLocal && !lc.explains(newest, n, l.limit) {
		lc.w.cover(pathFrozenWithOldLimit)
	}
	l.inUse, l.frozen, l.limit, l.rolledBack = v.Mode == shard.Counted, place != shard.LocationLocal, v.Limit, false
	if l.inUse && !l.frozen {
		lc.checkVersion(n, l, m.LimitsGeneration())
		lc.checkQueue(m, &v)
	}
}

// checkGrants checks the holds that are new since the latest observation. The earlier holds that remain were in use at
// each of those grants.
func (lc *limitChecker) checkGrants(m *shard.Machine, n lockName, l *watchedLock, v *shard.LockView) {
	var limit, used uint32
	if l.inUse {
		limit = l.limit
	}
	for _, h := range v.Holders {
		used += h.Permits
		if h.Token <= l.lastToken {
			continue
		}
		l.lastToken = h.Token
		for _, version := range lc.between(max(l.floor, lc.seen[m.ID()].generation), m.LimitsGeneration()) {
			limit = max(limit, version.limitOf(n))
		}
		if used > limit && !l.rolledBack {
			lc.violate("token %d of %s takes the permits in use to %d, but the limit is %d",
				h.Token, n.name, used, limit)
		}
		if used > n.limit {
			lc.w.cover(pathGrantUnderHigherLimit)
		}
	}
}

// explains reports whether a lock in use can have a limit under a version. Without a setting, the lock has the limit of
// its acquires, none if they all have omitted it, or that of an override.
func (lc *limitChecker) explains(v limitVersion, n lockName, limit uint32) bool {
	if want, ok := v.lookup(n.name); ok {
		return limit == want
	}
	return limit == n.limit || limit == 0 || limit < n.limit && lc.w.cfg.ClusterVersion != 0
}

// checkVersion raises a lock's floor to the first version that explains its limit, up to the given generation.
func (lc *limitChecker) checkVersion(n lockName, l *watchedLock, generation uint64) {
	var limits []string
	for _, v := range lc.between(l.floor, generation) {
		if lc.explains(v, n, l.limit) {
			l.floor = v.generation
			return
		}
		limits = append(limits, fmt.Sprint(v.limitOf(n)))
	}
	lc.violate("%s has the limit %d, but the settings from generation %d to %d give it [%s]",
		n.name, l.limit, l.floor, generation, strings.Join(limits, " "))
}

func (lc *limitChecker) checkQueue(m *shard.Machine, v *shard.LockView) {
	if len(v.Queue) == 0 {
		return
	}
	if v.Limit == 0 {
		lc.w.cover(pathPausedQueue)
		return
	}
	var used uint32
	for _, h := range v.Holders {
		used += h.Permits
	}
	endsDelay := func(c shard.Command) bool { return c.Kind == shard.KindEndLockDelay && c.Name == v.Name }
	if used+v.Queue[0].Permits <= v.Limit && v.Delayed == 0 && !slices.ContainsFunc(m.Due(m.Time(), 1<<20), endsDelay) {
		lc.violate("the first waiter of %s needs %d permits, and only %d of %d are in use",
			v.Name, v.Queue[0].Permits, used, v.Limit)
	}
	if slices.ContainsFunc(v.Queue, func(x shard.WaiterView) bool { return x.Permits > v.Limit }) {
		lc.violate("a waiter of %s needs more than the limit %d", v.Name, v.Limit)
	}
}

// confirm records the confirmation of a generation, for a change that began at the given time.
func (lc *limitChecker) confirm(generation uint64, began Time) {
	w := lc.w
	if slices.ContainsFunc(w.rollbacks, func(r *rollback) bool { return r.at >= began }) {
		return
	}
	w.cover(pathLimitConfirmed)
	w.note(nil, fmt.Sprint("limits of generation ", generation, " confirmed"))
	for _, n := range w.names {
		l := lc.lock(n.name)
		l.floor = max(l.floor, generation)
		if l.inUse && !l.frozen {
			lc.checkVersion(n, l, lc.versions[len(lc.versions)-1].generation)
		}
	}
}

// checkConvergence requires the newest settings to reach every lock of a healed cluster, first without a confirmation.
func (lc *limitChecker) checkConvergence() {
	w, m := lc.w, lc.w.maps.newest
	if len(lc.versions) == 1 || len(w.problems) > 0 {
		return
	}
	var behind lockName
	reached := func() bool {
		versions := lc.between(m.LimitsGeneration, w.maps.newest.Generation)
		return !slices.ContainsFunc(w.names, func(n lockName) bool {
			l := lc.lock(n.name)
			behind = n
			explains := func(v limitVersion) bool { return lc.explains(v, n, l.limit) }
			return l.inUse && !slices.ContainsFunc(versions, explains)
		})
	}
	if !w.Until(serveTimeout, func() bool { return w.stats.Events%64 == 0 && reached() }) {
		lc.violate("the limits of generation %d have not reached %s in the healed cluster",
			m.LimitsGeneration, behind.name)
		return
	}
	confirmed := false
	for deadline := w.now + quiesceTimeout; !confirmed && w.now < deadline && len(w.problems) == 0; w.Run(100 * ms) {
		done := false
		pick(w, w.gws).confirmLimits(m, w.now, func(o history.Outcome) { done, confirmed = true, o == history.OK })
		w.Until(2*confirmTimeout, func() bool { return done })
	}
	if !confirmed {
		lc.violate("the healed cluster does not confirm the limits of generation %d", m.LimitsGeneration)
	}
}

// voidConfirmations marks in the history that a recovery or a promotion may have undone the changes before it.
func (lc *limitChecker) voidConfirmations() {
	w := lc.w
	last := slices.Max(append([]Time{0}, w.maps.recoveredAt...))
	for _, r := range w.rollbacks {
		last = max(last, r.at)
	}
	earlier := map[uint64]bool{}
	for i := range w.history {
		switch e := &w.history[i]; {
		case e.Op != history.SetLimit:
		case e.Kind == history.Invoke:
			earlier[e.Call] = Time(e.At) <= last
		case e.Outcome == history.OK && earlier[e.Call]:
			e.Outcome = history.Unconfirmed
		}
	}
}
