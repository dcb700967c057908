package shard

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"strings"
	"testing"
)

// snapshotSamples returns encoded snapshots of random histories.
func snapshotSamples(t testing.TB) [][]byte {
	var out [][]byte
	for seed := range 4 {
		h := newHistory(t, int64(100+seed))
		for range 150 {
			h.step()
		}
		out = append(out, encodeSnapshot(t, h.rep[0]))
	}
	// Add snapshots taken during migrations.
	w := newWorld(t, 3)
	for i := 0; i < 400 || i < 4000 && len(out) < 6; i++ {
		w.step()
		for _, x := range w.shards {
			if m := x.rep[0]; i%20 == 0 && len(out) < 10 && len(m.frozen)*len(m.moved)+len(m.staged) > 0 {
				out = append(out, encodeSnapshot(t, m))
			}
		}
	}
	if len(out) < 6 {
		t.Fatal("no samples of migrations")
	}
	return out
}

// TestSnapshotDamage checks that Restore detects truncation or a bit flip at every offset.
func TestSnapshotDamage(t *testing.T) {
	data := snapshotSamples(t)[0]
	if _, err := Restore(bytes.NewReader(data)); err != nil {
		t.Fatal(err)
	}
	for i := range data {
		if m, err := Restore(bytes.NewReader(data[:i])); !errors.Is(err, ErrCorrupt) || m != nil {
			t.Fatalf("cut at %d: %v", i, err)
		}
		bad := bytes.Clone(data)
		bad[i] ^= 0x10
		if m, err := Restore(bytes.NewReader(bad)); !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNewerFormat) ||
			m != nil {
			t.Fatalf("flipped at %d: %v", i, err)
		}
	}
	if _, err := Restore(bytes.NewReader(append(bytes.Clone(data), 0))); !errors.Is(err, ErrCorrupt) {
		t.Fatal("trailing bytes were accepted")
	}
	newer := bytes.Clone(data)
	newer[len(snapshotMagic)] = snapshotFormat + 1
	if _, err := Restore(bytes.NewReader(newer)); !errors.Is(err, ErrNewerFormat) {
		t.Fatal(err)
	}
}

// payloadOf returns the payload of a single-chunk snapshot. frameOf is its inverse.
func payloadOf(snapshot []byte) []byte {
	b := snapshot[len(snapshotMagic)+4:]
	n := binary.LittleEndian.Uint32(b)
	return b[8 : 8+n]
}

func frameOf(payload []byte) []byte {
	b := append([]byte(snapshotMagic), snapshotFormat, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(payload)))
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(payload, castagnoli))
	b = append(b, payload...)
	b = binary.LittleEndian.AppendUint32(b, 0)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func FuzzRestore(f *testing.F) {
	for _, s := range snapshotSamples(f) {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := Restore(bytes.NewReader(data))
		if err == nil {
			err = m.Check()
		} else if !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNewerFormat) {
			t.Fatal(err)
		} else {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}

// FuzzRestoreRecords fuzzes records under valid checksums. Any state that loads must satisfy the invariants,
// before and after another entry.
func FuzzRestoreRecords(f *testing.F) {
	for _, s := range snapshotSamples(f) {
		f.Add(payloadOf(s))
	}
	b := sampleBatch()
	b.Time = 1 << 50
	entry := b.AppendTo(nil)
	f.Fuzz(func(t *testing.T, payload []byte) {
		if len(payload) == 0 || len(payload) > maxChunk {
			return
		}
		m, err := Restore(bytes.NewReader(frameOf(payload)))
		if err != nil {
			if !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNewerFormat) { // the latter for an unknown option
				t.Fatal(err)
			}
			return
		}
		if err := m.Check(); err != nil {
			t.Fatal(err)
		}
		if m.Applied() == 1<<64-1 {
			return
		}
		var out ApplyResult
		if err := m.Apply(m.Applied()+1, 1<<64-1, entry, &out); err != nil {
			t.Fatal(err)
		}
		if err := m.Check(); err != nil {
			t.Fatal(err)
		}
	})
}

// TestMutatedRecords is a short deterministic run of FuzzRestoreRecords.
func TestMutatedRecords(t *testing.T) {
	loaded := 0
	for _, s := range snapshotSamples(t) {
		p := payloadOf(s)
		for i := range p {
			for _, x := range []byte{1, 2, 0x80, 0xff} {
				bad := bytes.Clone(p)
				bad[i] ^= x
				m, err := Restore(bytes.NewReader(frameOf(bad)))
				if err != nil {
					if !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNewerFormat) {
						t.Fatal(err)
					}
					continue
				}
				loaded++
				if err := m.Check(); err != nil {
					t.Fatalf("byte %d xor %#x: %v", i, x, err)
				}
			}
		}
	}
	if loaded == 0 {
		t.Fatal("no mutated snapshot loaded; the test is vacuous")
	}
}

// TestSnapshotGolden detects encoding changes, which require a new snapshotFormat. The golden file was taken
// during a migration, like those of snapshotSamples.
func TestSnapshotGolden(t *testing.T) {
	golden, err := os.ReadFile(fmt.Sprintf("testdata/snapshot-format-%d", snapshotFormat))
	if err != nil {
		t.Fatal(err)
	}
	m, err := Restore(bytes.NewReader(golden))
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Check(); err != nil {
		t.Error(err)
	}
	if got := encodeSnapshot(t, m); !bytes.Equal(got, golden) {
		t.Errorf("re-encoded snapshot:\n got %x\nwant %x", got, golden)
	}
	golden[len(snapshotMagic)]--
	if _, err := Restore(bytes.NewReader(golden)); err == nil || !strings.Contains(err.Error(), "unsupported format") {
		t.Errorf("older format: got %v, want unsupported format", err)
	}
}
