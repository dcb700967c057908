package shard

import (
	"bytes"
	"testing"
)

// exports are the chunks of whole slices out of a world, with the destination as
// it was then.
type exported struct {
	dst  []byte
	data string
	h    Migration
}

func exports(t testing.TB) (out []exported) {
	w := newWorld(t, 5)
	for range 600 {
		w.step()
		for _, src := range w.sites {
			for _, f := range src.frozen {
				x := src.rep[0].Export(f.migration, f.slice)
				c, _ := x.Next(1 << 30)
				x.Close()
				dst := w.sites[f.to-1].rep[0]
				if len(out) < 6 && len(src.rep[0].FrozenSlices()) > 0 && dst.findMigration(f.migration).state(f.slice) == SliceUnknown {
					var buf bytes.Buffer
					s := dst.Snapshot()
					if _, err := s.WriteTo(&buf); err != nil {
						t.Fatal(err)
					}
					s.Close()
					c.Migration.Read += 1 << 20
					out = append(out, exported{buf.Bytes(), c.Migration.Data, *c.Migration})
				}
			}
		}
	}
	if len(out) == 0 {
		t.Fatal("nothing was frozen")
	}
	return out
}

// arrive imports data that may be damaged, and then ends every session. Whatever
// came in, the shard keeps its invariants.
func (e *exported) arrive(t testing.TB, data string) (imported bool) {
	m, err := Restore(bytes.NewReader(e.dst))
	if err != nil {
		t.Fatal(err)
	}
	var out Outcome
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
	if len(out.Results) == 0 || out.Results[0].Migration.Slice != SliceImported {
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
		t.Fatalf("%+v are left", s)
	}
	return true
}

// TestDamagedImports: what arrives is checked like a snapshot. A damaged slice is
// rejected as a whole, or what it says is taken in and harms nothing.
func TestDamagedImports(t *testing.T) {
	imported, rejected := 0, 0
	for _, e := range exports(t) {
		if !e.arrive(t, e.data) {
			t.Fatal("an undamaged slice is rejected")
		}
		for i := range len(e.data) {
			for _, x := range []byte{1, 2, 0x80} {
				bad := []byte(e.data)
				bad[i] ^= x
				if e.arrive(t, string(bad)) {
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
	all := exports(f)
	for i, e := range all {
		f.Add(uint8(i), []byte(e.data))
	}
	f.Fuzz(func(t *testing.T, i uint8, data []byte) {
		all[int(i)%len(all)].arrive(t, string(data))
	})
}

// FuzzMoves lets the fuzzer choose the seed and the number of steps of a world.
func FuzzMoves(f *testing.F) {
	f.Add(int64(1), uint8(100))
	f.Fuzz(func(t *testing.T, seed int64, steps uint8) {
		w := newWorld(t, seed)
		for range steps {
			w.step()
		}
		w.settle()
	})
}
