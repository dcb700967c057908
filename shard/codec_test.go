package shard

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
)

func sampleBatch() Batch {
	id, rid := AcquireID{Seq: 300}, AcquireID{RequestID: [16]byte{1, 2}}
	return Batch{Time: 5, WallMS: -3, Commands: []Command{
		{
			Kind: KindAcquire, Registration: 1, FirstIncompleteSeq: 3, Acquire: id, Name: "n",
			Mode: Counted, Permits: 2, Limit: 3, Wait: 4, Provisional: true, KeepsValue: true,
			Options: testOptions{lockDelay: 5e6, minHold: 6e6, value: "v"}.encode(),
		},
		{Kind: KindConfirm, Registration: 1, Acquire: id, Name: "n", Token: 9},
		{
			Kind: KindAcquire, Session: SessionID{8}, Client: "u", TTL: 1e10, FirstIncompleteSeq: 3, Acquire: id,
			Name: "n", Mode: Exclusive, Poll: true, Nonce: MaxNonce,
		},
		{Kind: KindCancel, Session: SessionID{8}, Client: "u", TTL: 1e10, Acquire: rid, Name: "n"},
		{Kind: KindRelease, Session: SessionID{8}, Client: "u", TTL: 1e10, Acquire: id, Name: "n", Token: 2},
		{Kind: KindSetLimit, Name: "n", Limit: 4},
		{Kind: KindApplyLimit, Setting: LimitStamp{Generation: 1}},
		{Kind: KindApplyLimit, Name: "n", Setting: LimitStamp{Generation: 2, Matches: true}},
		{
			Kind: KindAcquire, Registration: 1, Acquire: id, Name: "n", Mode: Counted, Permits: 2, Owner: 8,
			Setting: LimitStamp{Generation: 1 << 40, Matches: true, Limit: 1 << 20},
		},
		{
			Kind: KindAcquire, Registration: 1, Acquire: rid, Name: "n", Mode: Counted, Permits: 2, Limit: 3,
			Setting: LimitStamp{Generation: 3},
		},
		{Kind: KindSetMinHold, Name: "n", Token: 9, Owner: 8, MinHoldLeft: 7, MinHoldSeq: 6},
		{Kind: KindWaitTimeout, Registration: 1, Acquire: rid, Name: "n"},
		{Kind: KindCancel, Registration: 1, FirstIncompleteSeq: 1, Acquire: rid, Name: "n"},
		{
			Kind: KindRelease, Registration: 1, FirstIncompleteSeq: 1, Acquire: id, Name: "n",
			Token: 1 << 52,
		},
		{Kind: KindExpire, Registration: 1, Epoch: 2, Term: 3},
		{
			Kind: KindClose, Registration: 1, FirstIncompleteSeq: 3, Reason: ReasonRevoked, Actor: "op",
			Comment: "gone",
		},
		{Kind: KindClose, Session: SessionID{1}, Client: "c", TTL: 2, Reason: ReasonClosed},
		{Kind: KindDropIdle, Registration: 1},
		{Kind: KindEndLockDelay, Name: "n", Token: 7},
		{Kind: KindForceRelease, Name: "n", Token: 7, Actor: "op", Comment: "stuck"},
		{
			Kind: KindTakeOver, Name: "n", Token: 7, Client: "c", Owner: 8, Actor: "op", Comment: "incident",
			KeepsStart: true,
			Options:    testOptions{minHold: 6e6, key: 5, value: "v"}.encode(),
		},
		{Kind: KindCheckpoint, Checkpoints: []Checkpoint{{1, 2, 3}, {4, 5, -6}}},
		{Kind: KindRaiseToken, Token: 1 << 50},
		{Kind: KindBeginMigration, Migration: &Migration{ID: 1, Peer: 2}},
		{Kind: KindFreeze, Migration: &Migration{
			ID: 1, CompletedBelow: 1, Peer: 2, Span: 1, Generation: 2,
			Selector: Selector{Prefix: "n", Excluded: []string{"na", "nb"}, HashFirst: 1, HashLast: maxHash},
		}},
		{Kind: KindRejectSpan, Migration: &Migration{ID: 1, Peer: 2, Span: 2, Generation: 3}},
		{
			Kind: KindImport, Migration: &Migration{
				ID: 1, Peer: 2, Span: 3, Generation: 4, ExportIndex: 5, Chunk: 1, Data: "\x03rest",
			},
		},
		{Kind: KindActivate, Migration: &Migration{ID: 1, Peer: 2, Span: 3, Leases: []SpanLease{{SessionID{1}, 5}}}},
		{Kind: KindUnfreeze, Migration: &Migration{ID: 1, Peer: 2, Span: 1, Generation: 3}},
		{Kind: KindPurge, Migration: &Migration{ID: 1, Peer: 2, Span: 1, Generation: 3}},
		{
			Kind: KindAssign, Migration: &Migration{
				ID: 4, CompletedBelow: 4, Peer: 2, Floor: 1 << 51, Owns: []Selector{
					{Prefix: "n", HashLast: 5}, {HashFirst: 6, HashLast: maxHash},
				},
			},
		},
	}}
}

func TestBatchRoundTrip(t *testing.T) {
	want := sampleBatch()
	data := want.AppendTo(nil)
	got, err := DecodeBatch(data)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%v\n got %+v\nwant %+v", err, got, want)
	}
	for i := range data {
		if _, err := DecodeBatch(data[:i]); !errors.Is(err, ErrBadBatch) {
			t.Fatalf("cut at %d: %v", i, err)
		}
	}
	if _, err := DecodeBatch(append(data, 0)); !errors.Is(err, ErrBadBatch) {
		t.Fatal(err)
	}
}

// TestUndecodableEntry checks that Apply fails on an entry it cannot decode, without changing the state.
func TestUndecodableEntry(t *testing.T) {
	r := newRig(t)
	r.register(1)
	good := sampleBatch()
	data := good.AppendTo(nil)
	for name, bad := range map[string][]byte{
		"version": append([]byte{batchVersion + 1}, data[1:]...),
		"kind":    (&Batch{Time: 1}).AppendTo(nil)[:3:3],
		"garbage": []byte("hello"),
	} {
		if name == "kind" {
			bad = append(bad, 1, 99)
		}
		hash, at := r.m.Hash(), r.m.Applied()
		if err := r.m.Apply(at+1, 1, bad, &r.out); !errors.Is(err, ErrBadBatch) {
			t.Fatalf("%s: %v", name, err)
		}
		if r.m.Hash() != hash || r.m.Applied() != at {
			t.Fatalf("%s: failed Apply changed the state", name)
		}
	}
	if err := r.m.Apply(r.m.Applied()+2, 1, nil, &r.out); err == nil {
		t.Fatal("a gap between entries is accepted")
	}
	if err := r.m.Apply(r.m.Applied()+1, 1, nil, &r.out); err != nil {
		t.Fatal("empty entry rejected:", err)
	}
}

func FuzzDecodeBatch(f *testing.F) {
	b := sampleBatch()
	f.Add(b.AppendTo(nil))
	f.Add([]byte{batchVersion, 0, 0, 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		b, err := DecodeBatch(data)
		if err != nil {
			if !errors.Is(err, ErrBadBatch) {
				t.Fatal(err)
			}
			return
		}
		if again := b.AppendTo(nil); !bytes.Equal(again, data) {
			t.Fatalf("not canonical:\n%x\n%x", data, again)
		}
		m := New(Config{ID: 1, Floor: 1, Owns: everything()})
		var out ApplyResult
		if err := m.Apply(1, 1, data, &out); err != nil {
			t.Fatal(err)
		}
		if err := m.Check(); err != nil {
			t.Fatal(err)
		}
	})
}
