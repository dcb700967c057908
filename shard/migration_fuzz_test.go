package shard

import (
	"bytes"
	"testing"
)

// importSample is a single-chunk export and a snapshot of its destination.
type importSample struct {
	dst  []byte
	data string
	h    Migration
}

func importSamples(t testing.TB) (out []importSample) {
	w := newWorld(t, 5)
	for range 600 {
		w.step()
		for _, src := range w.shards {
			for _, f := range src.frozen {
				if f.incoming {
					continue
				}
				x := src.rep[0].Export(f.migration, f.span)
				c, _ := x.Next(1 << 30)
				x.Close()
				dst := w.shards[f.peer-1].rep[0]
				if len(out) < 6 && len(src.rep[0].FrozenSpans()) > 0 &&
					dst.findMigration(f.migration).state(f.span) == SpanUnknown {
					c.Migration.ExportIndex += 1 << 20
					out = append(out, importSample{encodeSnapshot(t, dst), c.Migration.Data, *c.Migration})
				}
			}
		}
	}
	if len(out) == 0 {
		t.Fatal("nothing was frozen")
	}
	return out
}

// tryImport imports possibly corrupt data and then revokes every session, checking the invariants after each
// entry.
func (e *importSample) tryImport(t testing.TB, data string) (imported bool) {
	m, err := Restore(bytes.NewReader(e.dst))
	if err != nil {
		t.Fatal(err)
	}
	var out ApplyResult
	apply := func(c Command) {
		t.Helper()
		b := Batch{Time: m.Time(), Commands: []Command{c}}
		if err := m.Apply(m.Applied()+1, 1<<60, b.AppendTo(nil), &out); err != nil {
			return // a newer format stops the replica
		}
		if err := m.Check(); err != nil {
			t.Fatal(err)
		}
	}
	h := e.h
	h.Data, h.Generation = data, m.Generation()
	apply(Command{Kind: KindImport, Migration: &h})
	if len(out.Results) == 0 || out.Results[0].Migration.SpanState != SpanImported {
		return false
	}
	var all []RegistrationView
	m.Registrations(func(v RegistrationView) bool {
		all = append(all, v)
		return true
	})
	for _, v := range all {
		apply(Command{Kind: KindClose, Registration: v.Registration, Reason: ReasonRevoked})
	}
	if s := m.Stats(); s.Holds+s.Waits > 0 {
		t.Fatalf("holds or waits remain after revoking all sessions: %+v", s)
	}
	return true
}

// TestDamagedImports checks that a corrupt span is either rejected or imported without violating an
// invariant.
func TestDamagedImports(t *testing.T) {
	imported, rejected := 0, 0
	for _, e := range importSamples(t) {
		if !e.tryImport(t, e.data) {
			t.Fatal("an undamaged span is rejected")
		}
		for i := range len(e.data) {
			for _, x := range []byte{1, 2, 0x80} {
				bad := []byte(e.data)
				bad[i] ^= x
				if e.tryImport(t, string(bad)) {
					imported++
				} else {
					rejected++
				}
			}
		}
	}
	if imported == 0 || rejected == 0 {
		t.Fatal(imported, rejected)
	}
}

func FuzzImport(f *testing.F) {
	all := importSamples(f)
	for i, e := range all {
		f.Add(uint8(i), []byte(e.data))
	}
	f.Fuzz(func(t *testing.T, i uint8, data []byte) {
		all[int(i)%len(all)].tryImport(t, string(data))
	})
}

// FuzzMigrations fuzzes the seed and length of TestRandomMigrations.
func FuzzMigrations(f *testing.F) {
	f.Add(int64(1), uint8(100))
	f.Fuzz(func(t *testing.T, seed int64, steps uint8) {
		w := newWorld(t, seed)
		for range steps {
			w.step()
		}
		w.finish()
	})
}
