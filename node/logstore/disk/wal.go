package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/bits"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/wal"
	"github.com/mortise-lock/mortise/node/logstore"
)

// Pebble's WAL is a sequence of blocks, each holding whole chunks. A chunk header is, in little endian: checksum (4
// bytes), payload length (2), type (1), log number (4), and a lower bound of the bytes synced before the write (8).
const (
	walBlockSize  = 32 << 10
	walHeaderSize = 19
	walMinType    = 9
	walFirstType  = 10 // types up to this one start a record
	walMaxType    = 12
)

// A sync marker is a WAL record that is written only when all earlier records are durable, so damage before
// an intact marker is not a torn write. The synced offset in Pebble's chunk headers cannot serve this
// purpose, because it lags further behind the true offset with every block.
const (
	// syncMarker is the encoding of a marker after its 8-byte sequence number: a Pebble batch with zero keys
	// and one empty LogData record.
	syncMarker     = "\x00\x00\x00\x00\x03\x00"
	syncMarkerSize = 8 + len(syncMarker)
)

// walWriter serializes all writes to Pebble, so that no record comes between a sync and its marker.
type walWriter struct {
	mu     sync.Mutex
	synced bool // the last write was synced
}

// write runs the commit callback, which must write one batch to db and, if isSync is set, wait until it is
// durable. If the previous write was synced, a sync marker is written first. The marker reaches the disk with
// the batch and needs no sync of its own.
func (w *walWriter) write(db *pebble.DB, isSync bool, commit func() error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.synced {
		w.synced = false
		if err := db.LogData(nil, pebble.NoSync); err != nil {
			return err
		}
	}
	err := commit()
	w.synced = isSync && err == nil
	return err
}

// checkWAL inspects the newest WAL before Pebble replays and deletes it. Pebble accepts a missing WAL, and treats
// most damage near the end of one as a torn write, without reporting either.
func (s *Store) checkWAL(mustExist bool) error {
	logs, err := wal.Scan(wal.Dir{FS: s.fs, Dirname: s.opts.Dir})
	switch {
	case err != nil:
		return err
	case len(logs) == 0 && mustExist:
		return fmt.Errorf("%w: the write-ahead log (*.log) is missing", logstore.ErrCorrupt)
	case len(logs) == 0:
		return nil
	}
	newest := logs[len(logs)-1]
	_, path := newest.SegmentLocation(0)
	f, err := s.fs.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	scan := walScan{logNum: uint32(newest.Num)}
	block := make([]byte, walBlockSize)
	for offset := uint64(0); err == nil; offset += walBlockSize {
		var n int
		n, err = io.ReadFull(f, block)
		scan.block(block[:n], offset)
	}
	switch {
	case !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF):
		return err
	case scan.gapWasSynced:
		return fmt.Errorf("%w: write-ahead log %s is damaged at offset %d, which had been synced",
			logstore.ErrCorrupt, s.fs.PathBase(path), scan.gap)
	case scan.torn:
		s.log.Warn("the write-ahead log ends in a torn write, which is discarded", "file", path, "offset", scan.gap)
	}
	return nil
}

// walScan finds a WAL's first gap, the first offset without a valid chunk, and inspects the chunks after it
// to tell a torn write from corruption. A gap alone is normal: preallocated and recycled files continue with
// zeros or with chunks of an older log.
type walScan struct {
	logNum uint32
	hasGap bool
	gap    uint64 // file offset
	// torn is set if a chunk header of this log follows the gap's start.
	torn bool
	// gapWasSynced is set if a sync marker follows the gap.
	gapWasSynced bool
	// record accumulates the chunks of a record after the gap. It is nil unless that record may be a sync
	// marker.
	record []byte
}

func (w *walScan) block(b []byte, offset uint64) {
	for i := 0; i+walHeaderSize <= len(b); {
		chunk := b[i:]
		ours := chunk[6] >= walMinType && chunk[6] <= walMaxType && binary.LittleEndian.Uint32(chunk[7:]) == w.logNum
		size := walHeaderSize + int(binary.LittleEndian.Uint16(chunk[4:]))
		valid := ours && size <= len(chunk) && binary.LittleEndian.Uint32(chunk) == walChecksum(chunk[6:size])
		if !valid && !w.hasGap {
			w.hasGap, w.gap = true, offset+uint64(i)
		}
		w.torn = w.torn || w.hasGap && ours
		if !valid {
			w.record = nil
			i++
			continue
		}
		if w.hasGap {
			w.findMarker(chunk[6], chunk[walHeaderSize:size])
		}
		i += size
	}
}

// findMarker inspects a valid chunk after the gap. A marker at the end of a block is split into two chunks.
func (w *walScan) findMarker(chunkType byte, payload []byte) {
	if chunkType <= walFirstType {
		w.record = []byte{}
	}
	if w.record == nil || len(w.record)+len(payload) > syncMarkerSize {
		w.record = nil
		return
	}
	w.record = append(w.record, payload...)
	if len(w.record) == syncMarkerSize && string(w.record[8:]) == syncMarker {
		w.gapWasSynced = true
	}
}

// walChecksum is the masked CRC-32C of the LevelDB log format.
func walChecksum(b []byte) uint32 {
	return bits.RotateLeft32(crc32.Checksum(b, castagnoli), -15) + 0xa282ead8
}
