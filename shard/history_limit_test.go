package shard

import (
	"maps"
	"math/rand"
	"testing"
)

// testSettings is a random history of the cluster's limits. Element i has the limits of generation i, by lock name.
type testSettings []map[string]uint32

func newTestSettings() testSettings { return testSettings{{}} }

// change sets or removes the limit of one name or, like a pattern, of all names.
func (s *testSettings) change(rng *rand.Rand, names []string) {
	if rng.Intn(3) > 0 {
		names = names[rng.Intn(len(names)):][:1]
	}
	next, limit := maps.Clone((*s)[len(*s)-1]), rng.Intn(8)
	for _, name := range names {
		next[name] = uint32(limit)
		if limit > 5 {
			delete(next, name)
		}
	}
	*s = append(*s, next)
}

// stamp returns the stamp of a leader whose map is usually the newest.
func (s testSettings) stamp(rng *rand.Rand, name string) LimitStamp {
	generation := len(s) - 1
	if rng.Intn(8) == 0 {
		generation = max(0, generation-1-rng.Intn(2))
	}
	limit, matches := s[generation][name]
	return LimitStamp{Generation: uint64(generation), Matches: matches, Limit: limit}
}

// newLimitHistory returns a history whose settings begin to change after a while. Until then, it is a history of
// cluster version 2, with overrides.
func newLimitHistory(t testing.TB, seed int64) *history {
	h := newHistory(t, seed)
	h.settings, h.reserves = newTestSettings(), seed%8 == 0
	h.firstChange = h.cfg.Index + uint64(h.rng.Intn(100))
	return h
}

// withLimits adapts a random command to a history with limits, or replaces it by a command of a sweep.
func (h *history) withLimits(c Command, repeated bool) Command {
	r, started := h.rng, len(h.settings) > 1
	if h.rep[0].Applied() > h.firstChange && r.Intn(12) == 0 {
		h.settings.change(r, h.names)
	}
	switch n := r.Intn(20); {
	case n < 2 && started:
		c = Command{Kind: KindApplyLimit, Name: pick(h, append([]string{""}, h.names...))}
	case n < 2:
		c = Command{Kind: KindSetLimit, Name: pick(h, h.names), Limit: 1 + uint32(r.Intn(6))}
	case c.Kind == KindAcquire && !repeated && decodeOptions(c.Options).key == 0 && n > 3:
		o := decodeOptions(c.Options)
		o.minHold = 0
		c.Mode, c.Options, c.Permits, c.Limit = Counted, o.encode(), 1+uint32(r.Intn(3)), 3+uint32(r.Intn(12)/11)
		if r.Intn(3) == 0 {
			c.Permits, c.Limit = 1, 2+uint32(r.Intn(2))
		}
		if started && r.Intn(2) == 0 {
			c.Limit = 0
		}
	}
	if c.NeedsStamp() {
		c.Setting = h.settings.stamp(r, c.Name)
	}
	if c.Kind == KindApplyLimit {
		c.Setting.Generation = max(c.Setting.Generation, 1)
	}
	return c
}

// compareCounted compares the scan of a sweep with the model.
func (h *history) compareCounted(m *Machine) {
	if got, want := m.LimitsGeneration(), h.model.limitsGeneration; got != want {
		h.t.Fatalf("got the generation of limits %d, want %d", got, want)
	}
	scanned := map[string]bool{}
	visit := func(got CountedLock) bool {
		l := h.model.locks[got.Name]
		if l == nil || l.mode() != Counted || scanned[got.Name] || got.Permits != l.permits() ||
			int(got.Waiters) != len(l.queue) || got.OverriddenLimit() != l.overriddenLimit() {
			h.t.Fatalf("scan\n got %+v\nwant %+v", got, l)
		}
		for _, s := range []LimitStamp{{Generation: 1}, {1, true, 0}, {1, true, 3}} {
			after := l.mLimit
			after.stamp(s)
			if got.Follows(s) != (after == l.mLimit) {
				h.t.Fatalf("%+v: Follows(%+v) = %t", got, s, got.Follows(s))
			}
		}
		scanned[got.Name] = true
		return len(scanned)%2 == 0
	}
	for x := new(CountedScan); !m.ScanCounted(x, 3, visit); {
	}
	for name, l := range h.model.locks {
		if l.mode() == Counted && !scanned[name] {
			h.t.Fatalf("the scan omits %s", name)
		}
	}
}

// TestLimitHistories is like TestHistories, with mostly counted locks whose settings change.
func TestLimitHistories(t *testing.T) { runHistories(t, newLimitHistory, limitCases) }
