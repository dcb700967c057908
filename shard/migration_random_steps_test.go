package shard

import (
	"math/rand"
	"reflect"
	"slices"
)

// drive takes one random migration step in the role of a source's leader: it delivers a delayed command,
// freezes a span, or advances a frozen one.
func (w *world) drive() {
	switch n := w.rng.Intn(10); {
	case n < 2 && len(w.late) > 0:
		i := w.rng.Intn(len(w.late))
		l := w.late[i]
		if w.rng.Intn(2) == 0 {
			w.late = slices.Delete(w.late, i, i+1)
		}
		w.count["late"]++
		w.deliver(l.to, l.cmd)
	case n < 5:
		w.begin()
	default:
		src := w.shards[w.rng.Intn(len(w.shards))]
		if len(src.frozen) > 0 {
			w.advance(src, src.frozen[w.rng.Intn(len(src.frozen))])
		}
	}
}

// send delivers a command over a faulty network that may delay or duplicate it. ok is false if there is no
// response.
func (w *world) send(to *testShard, k Kind, h Migration) (r Result, ok bool) {
	h.Generation = to.rep[0].Generation()
	if w.rng.Intn(20) == 0 {
		h.Generation -= uint64(w.rng.Intn(3))
	}
	c := Command{Kind: k, Migration: &h}
	if w.rng.Intn(5) == 0 {
		w.late = append(w.late, delayedCommand{to, c})
		if w.rng.Intn(2) == 0 {
			return r, false
		}
	}
	return w.deliver(to, c), w.rng.Intn(10) > 0
}

func randomSpan(rng *rand.Rand, of Selector) Selector {
	s := of
	if rng.Intn(3) == 0 {
		s.Prefix, s.Excluded = []string{"a/", "a/b/", "c"}[rng.Intn(3)], nil
		if s.Prefix == "a/" && rng.Intn(2) == 0 {
			s.Excluded = []string{"a/b/"}
		}
	}
	if quarter := uint64(rng.Intn(4)); rng.Intn(3) > 0 {
		s.HashFirst = max(s.HashFirst, quarter<<62)
		s.HashLast = min(s.HashLast, quarter<<62+(1<<62-1))
	}
	return s
}

// begin starts a migration or adds a span to one. The selector is random, so the freeze may be rejected.
func (w *world) begin() {
	src := w.shards[w.rng.Intn(len(w.shards))]
	owns := src.rep[0].Selectors()
	if len(owns) == 0 {
		return
	}
	dst := w.shards[w.rng.Intn(len(w.shards))]
	h := Migration{ID: w.migrations, Peer: src.id}
	if w.rng.Intn(2) == 0 || h.ID == 0 {
		w.migrations++
		h.ID = w.migrations
	}
	if w.rng.Intn(5) == 0 {
		h.CompletedBelow = w.oldest()
	}
	if r, ok := w.send(dst, KindBeginMigration, h); !ok || r.Status != StatusOK {
		return
	}
	w.spans[h.ID]++
	h.Peer, h.Span = dst.id, w.spans[h.ID]
	h.Selector = randomSpan(w.rng, owns[w.rng.Intn(len(owns))])
	w.send(src, KindFreeze, h)
}

// oldest returns the lowest ID of a migration with an outgoing span.
func (w *world) oldest() uint64 {
	first := w.migrations
	for _, s := range w.shards {
		for _, f := range s.frozen {
			if !f.incoming {
				first = min(first, f.migration)
			}
		}
	}
	return first
}

// advance transfers none, part or all of a frozen span and may abort it. It then purges or unfreezes the span
// according to the destination's response. An incoming span is activated if its source has purged it.
func (w *world) advance(src *testShard, f frozenSpan) {
	dst := w.shards[f.peer-1]
	if f.incoming {
		if dst.rep[0].frozenIndex(f.migration, f.span) < 0 {
			h := Migration{ID: f.migration, Span: f.span, Peer: f.peer}
			for _, id := range w.sessions {
				if w.rng.Intn(2) == 0 {
					h.Leases = append(h.Leases, SpanLease{id, 5e9})
				}
			}
			w.send(src, KindActivate, h)
		}
		return
	}
	state := SpanUnknown
	if w.rng.Intn(4) > 0 {
		state = w.transfer(src, dst, f)
	}
	if state == SpanUnknown && w.rng.Intn(2) == 0 {
		if r, ok := w.send(dst, KindRejectSpan, Migration{ID: f.migration, Span: f.span, Peer: src.id}); ok {
			state = r.Migration.SpanState
		}
	}
	end := Migration{ID: f.migration, Span: f.span, Peer: dst.id}
	switch state {
	case SpanImported:
		w.send(src, KindPurge, end)
	case SpanRejected:
		w.send(src, KindUnfreeze, end)
	}
}

func (w *world) transfer(src, dst *testShard, f frozenSpan) SpanState {
	x, y := src.rep[0].Export(f.migration, f.span), src.rep[1].Export(f.migration, f.span)
	defer x.Close()
	defer y.Close()
	x.fixChunkSize(1 + w.rng.Intn(500))
	y.fixChunkSize(x.chunkSize)
	exported := exportedModel{int64(src.rep[0].Time()), f.sel, map[string]*lockModel{}, src.limitsGeneration}
	for name, p := range src.locks {
		if f.sel.Contains(name) {
			exported.locks[name] = p.clone()
		}
	}
	for done := false; !done; {
		var c, d *Command
		c, done = x.Next(1 + w.rng.Intn(20))
		for d == nil && c != nil {
			d, _ = y.Next(3)
		}
		if c == nil {
			continue
		}
		if !reflect.DeepEqual(c, d) {
			w.t.Fatal("two replicas export different bytes")
		}
		w.exports[exportKey{f.migration, f.span, c.Migration.ExportIndex}] = exported
		if r, ok := w.send(dst, KindImport, *c.Migration); ok && r.Migration.SpanState != SpanUnknown {
			return r.Migration.SpanState
		}
		if w.rng.Intn(40) == 0 {
			return SpanUnknown // simulate a crash of the source's leader
		}
	}
	return SpanUnknown
}

// deliver applies a migration command and mirrors the reported transition in the model.
func (w *world) deliver(s *testShard, c Command) Result {
	h := c.Migration
	before, completed := s.rep[0].Generation(), s.rep[0].CompletedBelow()
	return s.apply(c, func(r Result) {
		for _, f := range slices.Clone(s.frozen) {
			if below := s.rep[0].CompletedBelow(); f.incoming && below > completed && f.migration < below {
				w.count["activated by a later migration"]++
				s.activate(f, nil)
				before++
			}
		}
		if r.Migration == nil || r.Migration.Generation == before {
			return
		}
		requireResult(w.t, r.Status == StatusOK && (c.Kind == KindBeginMigration || h.Generation == before), c, r)
		now := int64(s.time)
		i := slices.IndexFunc(s.frozen, func(f frozenSpan) bool { return f.migration == h.ID && f.span == h.Span })
		switch c.Kind {
		case KindFreeze:
			requireResult(w.t, i < 0, c, r)
			s.frozen = append(s.frozen, frozenSpan{migration: h.ID, span: h.Span, peer: h.Peer, sel: h.Selector})
		case KindPurge, KindUnfreeze:
			requireResult(w.t, i >= 0, c, r)
			f := s.frozen[i]
			s.frozen = slices.Delete(s.frozen, i, i+1)
			for name, p := range s.locks {
				if !f.sel.Contains(name) {
					continue
				}
				if c.Kind == KindPurge {
					delete(s.locks, name)
				} else {
					p.endRetained(now)
				}
			}
			w.count[map[Kind]string{KindPurge: "purged", KindUnfreeze: "unfrozen"}[c.Kind]]++
		case KindActivate:
			w.count["activated"]++
			s.activate(s.frozen[i], h.Leases)
		case KindImport:
			w.count["imported"]++
			exported := w.exports[exportKey{h.ID, h.Span, h.ExportIndex}]
			s.frozen = append(s.frozen,
				frozenSpan{migration: h.ID, span: h.Span, peer: h.Peer, sel: exported.sel, incoming: true})
			s.limitsGeneration = max(s.limitsGeneration, exported.limitsGeneration)
			for name, p := range exported.locks {
				switch {
				case p.bySetting && p.limit == 0 && len(p.queue) > 0:
					w.count["import of a paused queue"]++
				case p.bySetting && p.permits() > p.limit:
					w.count["import above the limit"]++
				case p.limit == 0 && p.permits() > 0:
					w.count["import after a removal"]++
				}
				if s.id == 1 {
					w.count["back"]++
				}
				s.locks[name] = p.clone()
				s.locks[name].translateTimes(now - exported.at)
				s.locks[name].markClosed(now, s.closed)
			}
		}
	})
}

// finish completes all migrations, closes all sessions and checks that no hold or wait remains.
func (w *world) finish() {
	w.late = nil
	for slices.ContainsFunc(w.shards, func(s *testShard) bool { return len(s.frozen) > 0 }) {
		if src := w.shards[w.rng.Intn(len(w.shards))]; len(src.frozen) > 0 {
			w.advance(src, src.frozen[w.rng.Intn(len(src.frozen))])
		}
	}
	for _, id := range w.sessions {
		w.closed[id] = true
	}
	w.closeAll()
	for _, s := range w.shards {
		s.time += LeaderTime(modelTTL + MaxLockDelay)
		s.due()
		if st := s.rep[0].Stats(); st.Holds+st.Waits != 0 {
			w.t.Fatalf("shard %d: holds or waits remain: %+v", s.id, st)
		}
	}
	for _, name := range w.names {
		for _, s := range w.shards {
			if v := s.rep[0].Describe(name); v.Mode != 0 {
				w.t.Fatalf("shard %d: %+v", s.id, v)
			}
		}
	}
}
