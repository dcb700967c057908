package shard

import (
	"bytes"
	"os"
	"testing"
)

// TestOldSnapshotIsRead: testdata/snapshot-format-1 was written by a build
// before format 2. It loads, keeps every invariant, and goes on: what it could
// not say is not known, and is remembered from here on.
func TestOldSnapshotIsRead(t *testing.T) {
	data, err := os.ReadFile("testdata/snapshot-format-1")
	if err != nil {
		t.Fatal(err)
	}
	m, err := Restore(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Check(); err != nil {
		t.Fatal(err)
	}
	if l := DefaultLimits(); m.Limits() != l {
		t.Errorf("limits %+v, want %+v", m.Limits(), l)
	}
	var out Outcome
	apply := func(c ...Command) []Result {
		t.Helper()
		b := Batch{Time: m.Time() + 1e9, Commands: c}
		if err := m.Apply(m.Applied()+1, 5, b.AppendTo(nil), &out); err != nil {
			t.Fatal(err)
		}
		if err := m.Check(); err != nil {
			t.Fatal(err)
		}
		return out.Results
	}
	held := Command{Kind: KindAcquire, Registration: 1000, Acquire: AcquireID{RequestID: [16]byte{1}}, Name: "held", Mode: Exclusive, LockDelay: 1e9}
	other := held
	other.Wait = 1e9 // not known to be another one
	for _, r := range apply(held, other) {
		if r.State != AcquireGranted || r.Token != 1000 {
			t.Errorf("a repeated acquire: %+v", r)
		}
	}
	r := apply(Command{Kind: KindClose, Registration: 1000, Reason: ReasonRevoked, By: "op", Why: "test"},
		Command{Kind: KindRegister, Session: SessionID{1}, Client: "a", TTL: 1e10})
	if len(r[0].Lost) != 2 || r[1].Status != StatusSessionEnded || r[1].Why != "test" {
		t.Errorf("revoked, then registered: %+v", r)
	}
	var buf bytes.Buffer
	s := m.Snapshot()
	if _, err := s.WriteTo(&buf); err != nil {
		t.Fatal(err)
	}
	again, err := Restore(&buf)
	if err != nil || again.Hash() != m.Hash() {
		t.Errorf("the state does not survive its own format: %v", err)
	}
}

// TestFormat2IsRead: testdata/snapshot-format-2 was written by a build that knew no
// migrations. Its names can move all the same.
func TestFormat2IsRead(t *testing.T) {
	data, err := os.ReadFile("testdata/snapshot-format-2")
	if err != nil {
		t.Fatal(err)
	}
	m, err := Restore(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	if l := DefaultLimits(); m.Limits() != l || m.Generation() != 1 {
		t.Errorf("limits %+v, want %+v; generation %d", m.Limits(), l, m.Generation())
	}
	if e, ok := m.Ended(SessionID{3}); !ok || len(e.Lost) != 1 || m.Describe("lost").Delayed != 30e9 || m.Describe("held").Waiters != 1 {
		t.Errorf("what it says is not all there: %+v, %+v", e, m.Describe("lost"))
	}
	dst := &rig{t: t, m: New(Config{ID: 8})}
	h := Migration{ID: 1, Slice: 1, Generation: 1, Peer: 8, Selector: Selector{HashLast: top, Excluded: []string{"not/"}}}
	dst.apply(Command{Kind: KindBegin, Migration: &Migration{ID: 1, Peer: 7}})
	b := Batch{Time: 4e9, Commands: []Command{{Kind: KindFreeze, Migration: &h}}}
	if err := m.Apply(m.Applied()+1, 5, b.AppendTo(nil), &dst.out); err != nil {
		t.Fatal(err)
	}
	x := m.Export(1, 1)
	defer x.Close()
	c, _ := x.Next(1000)
	c.Migration.Generation = 2
	if r := dst.apply(*c)[0]; r.Migration.Slice != SliceImported || dst.m.Stats().Holds != 2 || dst.m.Describe("lost").Delayed != 29e9 {
		t.Errorf("%+v, %+v", r, dst.m.Stats())
	}
}

// TestFormat3IsRead: testdata/snapshot-format-3 was written by a build that forgot the
// attachment of a registration with its end, and so takes any stream for the newest.
func TestFormat3IsRead(t *testing.T) {
	data, err := os.ReadFile("testdata/snapshot-format-3")
	if err != nil {
		t.Fatal(err)
	}
	m, err := Restore(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	if e, ok := m.Ended(SessionID{3}); !ok || e.Reason != ReasonExpired || e.StreamGen != 0 {
		t.Errorf("what it says is not all there: %+v", e)
	}
	r := &rig{t: t, m: m}
	if res := r.apply(Command{Kind: KindRegister, Session: SessionID{3}, Client: "a", TTL: 1e10, StreamGen: 1})[0]; res.Status != StatusOK {
		t.Errorf("%+v", res)
	}
}

// TestEndsAreBounded: memory for ends of registrations has limits in their
// number and in the holds that they name; the oldest go first, and the end of a
// registration with more than MaxLostNamed holds only counts them.
func TestEndsAreBounded(t *testing.T) {
	r := newRig(t)
	r.m.limits.EndedRegistrations, r.m.limits.LostHolds = 10, 2*MaxLostNamed+5
	expire := func(reg Registration) {
		t.Helper()
		if res := r.apply(Command{Kind: KindExpire, Registration: reg, Epoch: 1, Term: 1}); res[0].Status != StatusOK {
			t.Fatal(res)
		}
		if err := r.m.Check(); err != nil {
			t.Fatal(err)
		}
	}
	known := func() (n, lost int) {
		for i := range 40 {
			if e, ok := r.m.Ended(SessionID{1, byte(i)}); ok {
				n++
				lost += len(e.Lost)
			}
		}
		return n, lost
	}
	for i := range 30 {
		expire(r.register(i))
	}
	if n, _ := known(); n != 10 {
		t.Errorf("%d ends are remembered, want 10", n)
	}
	if _, ok := r.m.Ended(SessionID{1, 29}); !ok {
		t.Error("the newest end was forgotten first")
	}
	first := 0
	for i, holds := range []int{MaxLostNamed, MaxLostNamed, 6, MaxLostNamed + 1} {
		reg := r.register(30 + i)
		r.take(reg, first, holds, 0)
		first += holds
		expire(reg)
	}
	if n, lost := known(); n != 3 || lost != MaxLostNamed+6 {
		t.Errorf("%d ends with %d lost holds are remembered, want 3 with %d", n, lost, MaxLostNamed+6)
	}
	if e, _ := r.m.Ended(SessionID{1, 33}); e.Holds != MaxLostNamed+1 || len(e.Lost) != 0 {
		t.Errorf("an end with many holds: %d holds, %d named", e.Holds, len(e.Lost))
	}
}
