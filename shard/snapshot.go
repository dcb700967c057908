package shard

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"github.com/mortise-lock/mortise/shard/internal/slab"
)

// Snapshot encoding, with fixed-width integers in little endian:
//
//	magic    8 bytes
//	format   uint32
//	chunks   each: uint32 length (1 to maxChunk), uint32 CRC-32C of the payload, payload
//	trailer  uint32 zero, uint32 CRC-32C of all preceding bytes
//
// A payload holds whole records, each a kind byte and its fields. The order is: header, migration state,
// registrations by number, locks (each followed by its holds and waits), cached results, tombstones, and an
// end record with the record counts. Only the current format is readable.
const (
	snapshotMagic  = "mortshrd"
	snapshotFormat = 13
	chunkTarget    = 256 << 10
	maxChunk       = 4 << 20
)

// Errors wrapped by Restore.
var (
	// ErrCorrupt means that the input is damaged, truncated or not a supported snapshot.
	ErrCorrupt = errors.New("shard: snapshot is corrupt")
	// ErrNewerFormat: a newer build wrote the snapshot.
	ErrNewerFormat = errors.New("shard: snapshot format is newer than this build supports")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Snapshot is a copy-on-write view of the state at one applied index. One goroutine at a time may use it,
// concurrently with the machine.
type Snapshot struct {
	state
	pin *slab.Pin
}

// Snapshot returns a view of the current state, in about 20 µs per million locks. Until it is closed, the
// machine copies each shared page that it modifies.
func (m *Machine) Snapshot() *Snapshot {
	s := &Snapshot{state: m.state}
	s.locks, s.exts, s.acqs = m.locks.View(), m.exts.View(), m.acqs.View()
	s.waits, s.requests, s.regs = m.waits.View(), m.requests.View(), m.regs.View()
	s.tombstones, s.options = m.tombstones.View(), m.options.View()
	s.names = m.names.View()
	s.pin = m.cow.Pin()
	return s
}

// Index is the applied index of the state.
func (s *Snapshot) Index() uint64 { return s.index }

// Hash returns the value of Machine.Hash at the snapshot's index.
func (s *Snapshot) Hash() uint64 { return s.hash() }

// Close releases the snapshot's pages. It is idempotent.
func (s *Snapshot) Close() { s.pin.Close() }

// WriteTo implements io.WriterTo. It returns the first error of w. The bytes
// restore to an equal state; two replicas' bytes may differ in the order of
// locks.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	k := chunkWriter{w: w}
	head := append([]byte(snapshotMagic), 0, 0, 0, 0)
	binary.LittleEndian.PutUint32(head[len(snapshotMagic):], snapshotFormat)
	k.write(head)
	c := &k.c
	n := s.writeRecords(c, k.maybeFlush, k.maybeFlush, &k.err)
	c.kind(recEnd)
	c.end(&n)
	k.flush()
	end := binary.LittleEndian.AppendUint32(nil, 0)
	end = binary.LittleEndian.AppendUint32(end, crc32.Update(k.crc, castagnoli, end))
	k.write(end)
	return k.n, k.err
}
