package shard

import (
	"bytes"
	"fmt"
	"testing"
)

// TestRecover: a replica that goes on alone keeps what it has, gives out nothing that
// the lost ones may have given out, and makes sessions compare.
func TestRecover(t *testing.T) {
	r := newRig(t)
	a := r.register(1)
	r.apply(
		Command{Kind: KindAcquire, Registration: a, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive},
		Command{Kind: KindAcquire, Registration: a, Acquire: AcquireID{Seq: 2}, Name: "y", Mode: Exclusive},
		Command{Kind: KindForceRelease, Name: "y", By: "ops", Why: "test"},
	)
	known, _, _, _ := r.m.Events(a, 0)
	for _, floor := range []uint64{1, 1 << 51} {
		token, reg := r.m.nextTok, r.m.nextReg
		r.m.Recover(floor, everything(), nil)
		if err := r.m.Check(); err != nil {
			t.Fatal(err)
		}
		if r.m.nextTok < max(token+recoverLeap, floor) || r.m.nextReg < max(reg+recoverLeap, floor) {
			t.Errorf("with floor %d: next token %d after %d, next registration %d after %d", floor, r.m.nextTok, token, r.m.nextReg, reg)
		}
	}
	if !r.m.CheckToken("x", 1) {
		t.Error("what was held is not")
	}
	// The client may know news that is lost here.
	for _, since := range []uint64{0, known, known + 5} {
		if epoch, events, dropped, ok := r.m.Events(a, since); !ok || !dropped || len(events) != 0 || epoch <= since {
			t.Errorf("after epoch %d: epoch %d, %v, dropped %v", since, epoch, events, dropped)
		}
	}
	var b bytes.Buffer
	s := r.m.Snapshot()
	defer s.Close()
	if _, err := s.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	m, err := Restore(&b)
	if err != nil {
		t.Fatal(err)
	}
	if m.Hash() != r.m.Hash() {
		t.Error("it restores to something else")
	}
	if n := r.register(2); uint64(n) < 1<<51 {
		t.Errorf("registration %d", n)
	}
}

// TestRecoverOwnership: a replica that missed what became of names goes by the map.
// Only what is on its way by the map stays as it is.
func TestRecoverOwnership(t *testing.T) {
	quarter := func(i uint64) Selector { return Selector{HashFirst: i << 62, HashLast: i<<62 + 1<<62 - 1} }
	const here, gone, frozen, moving = 0, 1, 2, 3 // by quarter of the hashes
	p := newPair(t, Limits{})
	r := p.src
	reg, other := r.register(1), r.register(2)
	names := map[string]uint64{}
	for i := range 40 {
		name := fmt.Sprintf("lock/%d", i)
		names[name] = HashName(name) >> 62
		id := AcquireID{Seq: uint64(i + 1)}
		r.apply(Command{Kind: KindAcquire, Registration: reg, Acquire: id, Name: name, Mode: Exclusive},
			Command{Kind: KindAcquire, Registration: other, Acquire: id, Name: name, Mode: Exclusive, Wait: 60e9})
	}
	r.step(KindFreeze, Migration{ID: 1, Slice: 1, Peer: 2, Selector: quarter(frozen)})
	r.step(KindFreeze, Migration{ID: 1, Slice: 2, Peer: 2, Selector: quarter(here)})
	r.apply(Command{Kind: KindClose, Registration: reg}) // who waits gets them, but not what is frozen

	before := r.m.nextTok
	r.m.Recover(1, []Selector{quarter(here), quarter(moving)}, []Selector{quarter(moving)})
	if err := r.m.Check(); err != nil {
		t.Fatal(err)
	}
	if len(r.m.FrozenSlices()) != 0 {
		t.Error("something is still frozen for a migration that is over")
	}
	for name, q := range names {
		kept := q == here || q == moving
		if r.m.Owns(name) != kept || len(r.m.Describe(name).Holders) > 0 != kept {
			t.Errorf("%s of quarter %d: owned %v, %+v", name, q, r.m.Owns(name), r.m.Describe(name))
		}
		if q == here && uint64(r.m.Describe(name).Holders[0].Token) < before+recoverLeap {
			t.Errorf("%s was granted with a token that the lost ones may have given out", name)
		}
	}
	// It missed that names came; of those on their way it knows better than the map.
	r.m.Recover(1, everything(), []Selector{quarter(gone)})
	if err := r.m.Check(); err != nil {
		t.Fatal(err)
	}
	for name, q := range names {
		if r.m.Owns(name) != (q != gone) {
			t.Errorf("%s of quarter %d: owned %v", name, q, r.m.Owns(name))
		}
	}
	var b bytes.Buffer
	s := r.m.Snapshot()
	defer s.Close()
	if _, err := s.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	if m, err := Restore(&b); err != nil || m.Hash() != r.m.Hash() {
		t.Errorf("it does not restore to the same: %v", err)
	}
}

// TestKnows: holds, waits and outcomes of an acquire are known by its identity and name.
func TestKnows(t *testing.T) {
	r := newRig(t)
	a, b := r.register(1), r.register(2)
	r.apply(
		Command{Kind: KindAcquire, Registration: a, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive},
		Command{Kind: KindAcquire, Registration: b, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive, Wait: 5e9},
		Command{Kind: KindAcquire, Registration: b, Acquire: AcquireID{Seq: 2}, Name: "x", Mode: Exclusive},
	)
	for _, c := range []struct {
		reg  Registration
		seq  uint64
		name string
		want bool
	}{{a, 1, "x", true}, {b, 1, "x", true}, {b, 2, "x", true}, {a, 2, "x", false}, {a, 1, "y", false}, {99, 1, "x", false}} {
		if got := r.m.Knows(c.reg, AcquireID{Seq: c.seq}, c.name); got != c.want {
			t.Errorf("registration %d, seq %d, %s: %v", c.reg, c.seq, c.name, got)
		}
	}
}
