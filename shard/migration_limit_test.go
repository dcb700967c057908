package shard

import (
	"slices"
	"testing"
)

// This file adds counted locks and changes of their limits to the random migrations.

// newLimitWorld returns a world in which half of the names are counted locks.
func newLimitWorld(t testing.TB, seed int64) *world {
	w := newWorld(t, seed)
	w.settings, w.counted = newTestSettings(), w.names[:len(w.names)/2]
	w.settings.change(w.rng, w.counted)
	return w
}

// makeCounted turns a new acquire into a counted acquire, which may omit its limit.
func (w *world) makeCounted(c *Command) {
	c.Mode, c.Permits, c.Limit = Counted, 1+uint32(w.rng.Intn(2)), 3*uint32(w.rng.Intn(2))
}

// changeOrSweep changes the settings, or sends a command of a sweep to a shard, which need not own its name.
func (w *world) changeOrSweep() {
	if w.rng.Intn(3) == 0 {
		w.settings.change(w.rng, w.counted)
		return
	}
	c := Command{Kind: KindApplyLimit, Name: w.counted[w.rng.Intn(len(w.counted))]}
	s := w.owner(c.Name)
	if w.rng.Intn(4) == 0 {
		s = w.shards[w.rng.Intn(len(w.shards))]
	}
	c.Setting = w.settings.stamp(w.rng, c.Name)
	if c.Setting.Generation == 0 {
		return
	}
	s.apply(c, func(r Result) {
		if s.checkStale(c, r) {
			return
		}
		if s.frozenAt(c.Name) != nil {
			w.count["sweep of a frozen lock"]++
		}
		if !s.checkRedirect(c, r) {
			requireResult(w.t, r.Status == StatusOK, c, r)
			s.stamp(c)
		}
	})
}

// checkStale reports whether a command's stamp is stale, and checks the result's status.
func (s *testShard) checkStale(c Command, r Result) bool {
	stale := c.Setting.Generation < s.limitsGeneration
	requireResult(s.w.t, stale == (r.Status == StatusStaleLimits), c, r)
	if stale && c.Setting.Generation >= s.ownGeneration {
		s.w.count["stale because of an import"]++
	}
	if !stale {
		s.limitsGeneration, s.ownGeneration = c.Setting.Generation, c.Setting.Generation
	}
	return stale
}

// stamp applies the stamp of a command to its lock, which the shard serves.
func (s *testShard) stamp(c Command) {
	p := s.locks[c.Name]
	if p.idle() {
		return
	}
	old, holds := p.mLimit, len(p.holds)
	p.stamp(c.Setting)
	if p.mLimit == old {
		return
	}
	removed := old.bySetting && !p.bySetting
	p.queue = slices.Clone(p.queue)
	for i, a := range p.queue {
		if !old.bySetting {
			p.queue[i].passed = old.limit
		} else if removed && a.passed != 0 {
			p.limit, p.passed = a.passed, a.passed // all acquires pass the same limit or none
		}
	}
	p.queue = slices.DeleteFunc(p.queue, func(a acquireModel) bool {
		rejected := p.rejection(a.permits) != StatusOK || removed && a.passed == 0
		if rejected {
			s.w.ended[a.seq] = true
			s.w.count["rejected wait"]++
		}
		return rejected
	})
	p.grantWaiters(int64(s.time))
	if len(p.holds) > holds {
		s.w.count["grant by a stamp"]++
	}
}

// admitCounted applies the stamp of a new counted acquire. It returns the lock's limit if that acquire is granted or
// queued. If the acquire must fail, admitCounted checks the result and returns false.
func (s *testShard) admitCounted(c Command, r Result) (_ mLimit, ok bool) {
	if s.checkStale(c, r) {
		return mLimit{}, false
	}
	s.stamp(c)
	p, l := s.locks[c.Name], limitOfIdleLock(c)
	status := l.rejection(c.Permits)
	if status != StatusOK {
		requireResult(s.w.t, r.Status == status, c, r)
		s.w.ended[seqOf(c.Acquire)] = true
		return mLimit{}, false
	}
	if !p.idle() {
		l, _ = p.with(c) // all acquires pass the same limit or none
	}
	return l, true
}

// TestRandomMigrationsWithLimits is like TestRandomMigrations, with counted locks whose settings change.
func TestRandomMigrationsWithLimits(t *testing.T) {
	runMigrations(t, newLimitWorld, []string{
		"sweep of a frozen lock", "stale because of an import", "rejected wait", "grant by a stamp",
		"import of a paused queue", "import above the limit", "import after a removal", "unfrozen", "back",
	})
}
