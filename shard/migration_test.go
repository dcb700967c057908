package shard

import (
	"fmt"
	"reflect"
	"slices"
	"sync"
	"testing"
)

// pair is a source that owns everything and a destination that owns nothing.
type pair struct{ src, dst *rig }

func newPair(t testing.TB, limits Limits) pair {
	return pair{
		&rig{t: t, m: New(Config{ID: 1, Owns: everything(), Limits: limits})},
		&rig{t: t, m: New(Config{ID: 2, Limits: limits})},
	}
}

func (r *rig) step(k Kind, h Migration) Result {
	r.t.Helper()
	if h.Generation == 0 {
		h.Generation = r.m.Generation()
	}
	return r.do(Command{Kind: k, Migration: &h})
}

// transfer exports and imports a frozen span, and returns the last result.
func (p pair) transfer(id uint64, span uint32) (r Result) {
	x := p.src.m.Export(id, span)
	defer x.Close()
	x.fixChunkSize(500)
	for done := false; !done; {
		var c *Command
		if c, done = x.Next(100); c != nil {
			r = p.dst.step(KindImport, *c.Migration)
			if r.Status != StatusOK {
				return r
			}
		}
	}
	return r
}

// activate activates an imported span at the destination.
func (p pair) activate(id uint64, span uint32) {
	if r := p.dst.step(KindActivate, Migration{ID: id, Span: span, Peer: p.src.m.ID()}); r.Status != StatusOK {
		p.dst.t.Fatalf("%+v", r)
	}
}

// TestMigrationLimits checks that each limit rejects a migration step by name and that no span is imported.
func TestMigrationLimits(t *testing.T) {
	names := func(s string) Selector { return Selector{Prefix: s, HashLast: maxHash} }
	begin := func(p pair) { p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1}) }
	freeze := func(p pair, n uint32, s string) Result {
		return p.src.step(KindFreeze, Migration{ID: 1, Span: n, Peer: 2, Selector: names(s)})
	}
	hold := func(p pair, n int, wait int64) {
		for i := range n {
			p.src.apply(Command{
				Kind: KindAcquire, Registration: p.src.register(i % 2), Acquire: AcquireID{Seq: uint64(i + 1)},
				Name: fmt.Sprintf("x%d", i/2), Mode: Exclusive, Wait: wait,
			})
		}
	}
	for want, c := range map[string]struct {
		l   Limits
		run func(p pair) Result
	}{
		"migrations": {Limits{Migrations: 2}, func(p pair) Result {
			begin(p)
			p.dst.step(KindBeginMigration, Migration{ID: 2, Peer: 1})
			return p.dst.step(KindBeginMigration, Migration{ID: 3, Peer: 1})
		}},
		"spans_per_migration": {Limits{SpansPerMigration: 3}, func(p pair) Result { return freeze(p, 4, "x") }},
		"frozen_spans": {Limits{FrozenSpans: 2}, func(p pair) Result {
			freeze(p, 1, "x")
			freeze(p, 2, "y")
			return freeze(p, 3, "z")
		}},
		"selectors": {Limits{Selectors: 1}, func(p pair) Result {
			return p.src.step(KindFreeze, Migration{
				ID: 1, Span: 1, Peer: 2, Selector: Selector{HashFirst: 5, HashLast: 9},
			})
		}},
		"staged_bytes": {Limits{StagedBytes: 700}, func(p pair) Result {
			begin(p)
			hold(p, 40, 0)
			freeze(p, 1, "x")
			return p.transfer(1, 1)
		}},
		"holds": {Limits{Holds: 4}, func(p pair) Result {
			begin(p)
			p.src.m.limits.Holds = 100
			hold(p, 10, 0)
			freeze(p, 1, "x")
			return p.transfer(1, 1)
		}},
		"waits": {Limits{Waits: 3}, func(p pair) Result {
			begin(p)
			p.src.m.limits.Waits = 100
			hold(p, 10, 1e9)
			freeze(p, 1, "x")
			return p.transfer(1, 1)
		}},
		"registrations": {Limits{Registrations: 1}, func(p pair) Result {
			begin(p)
			p.src.m.limits.Registrations = 100
			hold(p, 4, 1e9)
			freeze(p, 1, "x")
			return p.transfer(1, 1)
		}},
	} {
		p := newPair(t, c.l)
		r := c.run(p)
		if r.Status != StatusLimitExceeded || r.LimitName != want || r.LimitValue == 0 || r.Migration == nil {
			t.Errorf("%s: %+v", want, r)
		}
		if n := len(p.dst.m.Selectors()); n != 0 {
			t.Errorf("%s: destination gained names despite the limit", want)
		}
	}
}

// TestListable checks that only migrations that overlap the prefix invalidate or delay a listing.
func TestListable(t *testing.T) {
	p := newPair(t, Limits{})
	at := p.src.m.Generation()
	expect := func(r *rig, prefix string, since uint64, want bool) {
		t.Helper()
		if got := r.m.Listable(prefix, since); got != want {
			t.Errorf("Listable(%q, %d) = %v, want %v", prefix, since, got, want)
		}
	}
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	here := p.dst.m.Generation()
	h := Migration{ID: 1, Span: 1, Peer: 2, Selector: Selector{Prefix: "x/", HashLast: maxHash}}
	p.src.step(KindFreeze, h)
	expect(p.src, "", at, false)
	expect(p.src, "x", at, false)
	expect(p.src, "y", at, true)
	expect(p.dst, "x/1", here, true)
	p.transfer(1, 1)
	expect(p.dst, "x/1", here, false)
	expect(p.dst, "y", here, true)
	here = p.dst.m.Generation()
	expect(p.dst, "x/1", here, false)
	p.src.step(KindPurge, h)
	p.activate(1, 1)
	expect(p.dst, "x/1", here, true)
	expect(p.src, "", at, false)
	expect(p.src, "y", at, true)
	expect(p.src, "x", p.src.m.Generation(), true)
	for i := range maxOwnershipChanges {
		h.Span, h.Selector.Prefix = uint32(i+2), fmt.Sprintf("%c/", 'A'+i)
		p.src.step(KindFreeze, h)
		p.src.step(KindPurge, h)
	}
	expect(p.src, "y", at, false)
	expect(p.src, "y", p.src.m.Generation(), true)
}

// TestMovedTo checks that redirects last for Retention.Redirects for registrations, and until eviction for names.
func TestMovedTo(t *testing.T) {
	p := newPair(t, Limits{MovedSpans: 2})
	ann, ben := p.src.register(1), p.src.register(2)
	p.src.apply(Command{
		Kind: KindAcquire, Registration: ann, Acquire: AcquireID{Seq: 1}, Name: "0/", Mode: Exclusive,
	})
	migrate := func(i uint32) {
		h := Migration{ID: 1, Span: i + 1, Peer: 2, Selector: Selector{Prefix: fmt.Sprint(i, "/"), HashLast: maxHash}}
		p.src.step(KindFreeze, h)
		p.src.step(KindPurge, h)
	}
	for i := range uint32(3) { // more than MovedSpans
		migrate(i)
		if got := p.src.m.MovedTo(ann); !slices.Equal(got, []ID{2}) || p.src.m.MovedTo(ben) != nil {
			t.Fatal(got, p.src.m.MovedTo(ben))
		}
	}
	p.src.time += LeaderTime(p.src.m.limits.Retention.Redirects)
	for range 5 {
		p.src.apply(Command{Kind: KindEndLockDelay, Name: "none"})
	}
	if got := p.src.m.MovedTo(ann); got != nil || p.src.m.movedTrimmed != 3 {
		t.Error(got, p.src.m.movedTrimmed)
	}
	migrate(3)
	for name, want := range map[string]Location{
		"0/a": LocationUnknown, "1/a": LocationUnknown, "2/a": LocationMoved, "3/a": LocationMoved,
		"4/a": LocationLocal,
	} {
		if got, _ := p.src.m.Locate(name); got != want {
			t.Errorf("%s: %d, want %d", name, got, want)
		}
	}
}

// TestSplitter checks that the spans partition the selector and respect the size limit.
func TestSplitter(t *testing.T) {
	r := newRig(t)
	r.acquireMany(r.register(1), 0, 5_000, 0)
	cut := func(sel Selector, limit int) []Selector {
		x := NewSplitter(sel)
		for !r.m.ScanSplitter(x, 999) {
		}
		return x.Spans(limit)
	}
	whole := Selector{Prefix: "tenant-00", Excluded: []string{"tenant-001"}, HashLast: maxHash}
	parts := cut(whole, 30)
	total, limit := 0, 0
	for _, part := range parts {
		n := 0
		for i := range 5_000 {
			if part.Contains(name60(i)) {
				n++
			}
		}
		total, limit = total+n, max(limit, n)
	}
	if total != 450 || limit != 30 || len(parts) != 15 || !Covers(parts, whole) {
		t.Fatalf("%d parts with %d names, at most %d", len(parts), total, limit)
	}
	if got := cut(Selector{Prefix: "none", HashLast: maxHash}, 30); len(got) != 1 {
		t.Fatal(got)
	}
	// Hash ranges narrower than the bucket count.
	h := HashName(name60(7))
	for _, last := range []uint64{h, h + 9} {
		if got := cut(Selector{HashFirst: h, HashLast: last}, 1); len(got) != 1 || got[0].HashFirst != h ||
			got[0].HashLast != last {
			t.Fatal(got)
		}
	}
}

// TestConcurrentExport checks that exports and snapshots read on other goroutines are isolated from later
// entries.
func TestConcurrentExport(t *testing.T) {
	p := newPair(t, Limits{})
	ann := p.src.register(1)
	p.src.acquireMany(ann, 0, 4_000, 0)
	read := func(x *Export) (all []Command) {
		defer x.Close()
		for done := false; !done; {
			var c *Command
			if c, done = x.Next(50); c != nil {
				all = append(all, *c)
			}
		}
		return all
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for i := range 12 {
		h := Migration{
			ID: uint64(i + 1), Span: 1, Peer: 2, Selector: Selector{
				HashFirst: uint64(i) << 60, HashLast: uint64(i)<<60 + (1<<60 - 1),
			},
		}
		p.src.step(KindFreeze, h)
		want, snapshot, hash := read(p.src.m.Export(h.ID, 1)), p.src.m.Snapshot(), p.src.m.Hash()
		x := p.src.m.Export(h.ID, 1)
		wg.Go(func() {
			defer snapshot.Close()
			if got := read(x); !reflect.DeepEqual(got, want) || snapshot.Hash() != hash {
				t.Error("concurrent export or snapshot observed later writes")
			}
		})
		for j := range 50 {
			k := i*50 + j
			p.src.apply(Command{
				Kind: KindRelease, Registration: ann, Acquire: AcquireID{Seq: uint64(k + 1)}, Name: name60(k),
			})
		}
		p.src.step([]Kind{KindPurge, KindUnfreeze}[i%2], h)
	}
}

// TestImportOverGarbage migrates a held lock back to a shard that still has a garbage record of its elapsed
// lock-delay.
func TestImportOverGarbage(t *testing.T) {
	p := newPair(t, Limits{})
	p.src.m.gcBudget = gcBudget{}
	hold := func(r *rig, reg Registration, delay int64) {
		c := Command{
			Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Shared,
			Options: testOptions{lockDelay: delay}.encode(),
		}
		if res := r.apply(c)[0]; res.State != AcquireGranted {
			t.Fatal(res)
		}
	}
	ann := p.src.register(1)
	hold(p.src, ann, 1e9)
	p.src.apply(Command{Kind: KindExpire, Registration: ann, Epoch: 1, Term: 1})
	p.src.time += 2e9
	h := Migration{ID: 1, Span: 1, Peer: 2, Selector: Selector{Prefix: "x", HashLast: maxHash}}
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, h)
	p.transfer(1, 1)
	p.src.step(KindPurge, h)
	p.activate(1, 1)
	if p.src.m.locks.Len() != 1 {
		t.Fatal("no garbage record remains; the test is vacuous")
	}
	hold(p.dst, p.dst.register(2), 0)
	h.ID, h.Peer = 2, 1
	p.src.step(KindBeginMigration, Migration{ID: 2, Peer: 2})
	p.dst.step(KindFreeze, h)
	back := pair{p.dst, p.src}
	if r := back.transfer(2, 1); r.Migration.SpanState != SpanImported || len(p.src.m.Describe("x").Holders) != 1 {
		t.Fatalf("%+v", r)
	}
}

// TestRegistrationsMove checks MovedTo and FrozenTo at the source, and that the destination emits EventRegistered
// only for registrations that the import creates.
func TestRegistrationsMove(t *testing.T) {
	p := newPair(t, Limits{})
	ann, bob := p.src.register(1), p.src.register(2)
	known := p.dst.register(2)
	p.src.acquireMany(ann, 0, 2, 0)
	p.src.acquireMany(bob, 2, 2, 0)
	where := func(want ...ID) {
		t.Helper()
		if got := append(p.src.m.MovedTo(ann), p.src.m.FrozenTo(ann)...); !slices.Equal(got, want) {
			t.Fatalf("got migration targets %v, want %v", got, want)
		}
	}
	where()
	h := Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]}
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, h)
	where(2)
	if got := p.src.m.MovedTo(ann); got != nil {
		t.Fatalf("moved to %v already", got)
	}
	p.transfer(1, 1)
	fresh := map[Registration]bool{}
	events := slices.Clone(p.dst.out.Events)
	p.activate(1, 1)
	for _, e := range append(events, p.dst.out.Events...) {
		switch e.Kind {
		case EventRegistered:
			fresh[e.Registration] = e.Shard == 1
		case EventImported:
			if fresh[e.Registration] == (e.Registration == known) {
				t.Errorf("registration %d: existed = %v, reported as new = %v",
					e.Registration, e.Registration == known, fresh[e.Registration])
			}
		}
	}
	if len(fresh) != 1 {
		t.Errorf("got %d new registrations, want 1", len(fresh))
	}
	p.src.step(KindPurge, h)
	where(2)
}

// TestValidateMigration checks that malformed commands are rejected before they are proposed.
func TestValidateMigration(t *testing.T) {
	for _, c := range []struct {
		k  Kind
		h  *Migration
		ok bool
	}{
		{KindBeginMigration, nil, false},
		{KindBeginMigration, &Migration{ID: 1, Peer: 2}, true},
		{KindBeginMigration, &Migration{ID: 1, Peer: 1}, false},
		{KindBeginMigration, &Migration{ID: 1, Peer: 2, Span: 1}, false},
		{KindRejectSpan, &Migration{ID: 1, Peer: 2, Span: 1}, true},
		{KindRejectSpan, &Migration{Peer: 2, Span: 1}, false},
		{KindImport, &Migration{ID: 1, Peer: 2, Span: 1}, false},
		{KindImport, &Migration{ID: 1, Peer: 2, Span: 1, Data: string([]byte{snapshotFormat})}, true},
		{KindImport, &Migration{ID: 1, Peer: 2, Span: 1, Data: string([]byte{snapshotFormat + 1})}, false},
		{KindImport, &Migration{ID: 1, Peer: 2, Span: 1, Data: string(make([]byte, MaxImport+1))}, false},
	} {
		if err := c.h.Validate(c.k, 1); (err == nil) != c.ok {
			t.Errorf("%d %+v: %v", c.k, c.h, err)
		}
	}
}

// TestCloseDuringMigration closes a session on both shards between export and import. Its hold must end at
// the activation, and the next waiter must be granted, since no lease remains at the source.
func TestCloseDuringMigration(t *testing.T) {
	p := newPair(t, Limits{})
	ann, ben := p.src.register(1), p.src.register(2)
	for i, reg := range []Registration{ann, ben} {
		p.src.apply(Command{
			Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: uint64(i + 1)}, Name: "x", Mode: Exclusive,
			Wait: 1e9,
		})
	}
	h := Migration{ID: 1, Span: 1, Peer: 2, Selector: Selector{HashLast: maxHash}}
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, h)
	x := p.src.m.Export(1, 1)
	defer x.Close()
	read, _ := x.Next(1000)
	p.src.apply(Command{Kind: KindClose, Registration: ann})
	if got := p.src.m.FrozenTo(ann); !slices.Equal(got, []ID{2}) {
		t.Fatalf("the closed registration has frozen acquires for %v, want shard 2", got)
	}
	p.dst.apply(Command{Kind: KindClose, Registration: p.dst.register(1)})
	if r := p.dst.step(KindImport, *read.Migration); r.Migration.SpanState != SpanImported {
		t.Fatalf("%+v", r)
	}
	p.dst.step(KindActivate, Migration{ID: 1, Span: 1, Peer: 1, Leases: []SpanLease{{SessionID{1, 1}, 0}}})
	if v := p.dst.m.Describe("x"); len(v.Holders) != 1 || v.Holders[0].Session != (SessionID{1, 2}) || v.Waiters != 0 {
		t.Fatalf("%+v", v)
	}
}

// TestMinHoldOfEndedRegistrationMigrates expires a holder between the freeze and the export. At the destination, its
// minimum hold must keep its owner, and its lock-delay must still count from the expiry.
func TestMinHoldOfEndedRegistrationMigrates(t *testing.T) {
	p, ann := newPair(t, Limits{}), OwnerOf("ann")
	acquire := Command{
		Kind: KindAcquire, Registration: p.src.registerSession(NewSessionID(ann, 1, 1), "ann"),
		Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive,
		Options: testOptions{lockDelay: 1e9, minHold: 60e9}.encode(),
	}
	token := p.src.do(acquire).Token
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: Selector{HashLast: maxHash}})
	p.src.expire(acquire.Registration)
	p.transfer(1, 1)
	p.dst.reload(t)
	p.dst.time += 2e9
	p.activate(1, 1)

	end := Command{Kind: KindSetMinHold, Name: "x", Token: token, MinHoldSeq: 1, Owner: OwnerOf("ben")}
	if got := p.dst.do(end).Status; got != StatusNotHolder {
		t.Fatalf("SetMinHold by another identity: got %v, want %v", got, StatusNotHolder)
	}
	end.Owner = ann
	if got := p.dst.do(end).Status; got != StatusOK {
		t.Fatalf("SetMinHold by the owner: got %v, want %v", got, StatusOK)
	}
	acquire.Registration = p.dst.register(2)
	if res := p.dst.do(acquire); res.Token <= token {
		t.Errorf("acquire after the lock-delay: got %+v, want a grant", res)
	}
}

// fixChunkSize keeps the chunks of an export from growing, so that a small span needs many.
func (x *Export) fixChunkSize(bytes int) { x.chunkSize, x.s.limits.ChunkBytes = bytes, uint32(bytes) }
