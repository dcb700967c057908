package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/node/logstore"
)

const (
	watermarkFile     = "watermark"
	liveWatermarkFile = "watermark.live"
	watermarkTmp      = "watermark.tmp"
	watermarkFormat   = 1
	watermarkLen      = 13
)

// watermarks maintains the files that record the last durable batch. Open uses them to detect that Pebble has
// lost synced writes; see the package comment.
type watermarks struct {
	durable  atomic.Uint64 // number of the last batch whose sync returned
	live     vfs.File      // liveWatermarkFile; owned by the writer goroutine
	requests chan struct{}
	stop     chan struct{}
	done     chan struct{}
}

// request schedules a rewrite of the watermark file. It does not block, because Pebble's flush callback calls
// it.
func (w *watermarks) request() {
	await.Notify(w.requests)
}

func (s *Store) startWatermarks() {
	w := &s.marks
	w.stop, w.done = make(chan struct{}), make(chan struct{})
	go func() {
		defer close(w.done)
		for checks := 0; ; {
			write := true
			select {
			case <-w.stop:
				return
			case <-w.requests:
			case <-await.Next(s.opts.WatermarkInterval / fileChecksPerWatermark):
				checks++
				write = checks%fileChecksPerWatermark == 0
			}
			if s.Failed() == nil {
				s.checkFiles() // first, because it explains a failed write
			}
			if s.Failed() != nil {
				return
			}
			if !write {
				continue
			}
			if err := s.writeWatermark(watermarkFile, w.durable.Load()); err != nil {
				s.fail(fmt.Errorf("the watermark could not be written: %w", err))
			}
		}
	}()
}

// advance records that a batch is durable. The write to the live file needs no sync: it follows the batch's own
// sync, so any value that survives a crash is a valid lower bound.
func (w *watermarks) advance(seq uint64) error {
	w.durable.Store(seq)
	_, err := w.live.WriteAt(encodeWatermark(seq), 0)
	return err
}

func (s *Store) openLiveWatermark() (err error) {
	if err := s.writeWatermark(liveWatermarkFile, s.seq); err != nil {
		return err
	}
	s.marks.live, err = s.fs.OpenReadWrite(s.fs.PathJoin(s.opts.Dir, liveWatermarkFile), vfs.WriteCategoryUnspecified)
	return err
}

func encodeWatermark(seq uint64) []byte {
	b := make([]byte, 4, watermarkLen)
	b = append(b, watermarkFormat)
	b = binary.LittleEndian.AppendUint64(b, seq)
	binary.LittleEndian.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	return b
}

func (s *Store) writeWatermark(file string, seq uint64) error {
	path := func(name string) string { return s.fs.PathJoin(s.opts.Dir, name) }
	if err := WriteFile(s.fs, path(watermarkTmp), encodeWatermark(seq)); err != nil {
		return err
	}
	if err := s.fs.Rename(path(watermarkTmp), path(file)); err != nil {
		return err
	}
	return SyncDir(s.fs, s.opts.Dir)
}

// readWatermarks returns the last batch known to be durable, and whether the store has been opened before.
func (s *Store) readWatermarks() (mark uint64, used bool, err error) {
	for _, file := range []string{watermarkFile, liveWatermarkFile} {
		seq, err := s.readWatermark(file)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case errors.Is(err, errChecksum) && file == liveWatermarkFile:
			// The live file is overwritten in place, so power loss can tear it.
			s.log.Warn("ignoring a torn watermark", "file", s.fs.PathJoin(s.opts.Dir, file))
		case err != nil:
			return 0, false, err
		}
		mark, used = max(mark, seq), true
	}
	return mark, used, nil
}

func (s *Store) readWatermark(file string) (uint64, error) {
	f, err := s.fs.Open(s.fs.PathJoin(s.opts.Dir, file))
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, watermarkLen+1))
	if err != nil {
		return 0, err
	}
	if len(b) != watermarkLen || binary.LittleEndian.Uint32(b) != crc32.Checksum(b[4:], castagnoli) {
		return 0, fmt.Errorf("%w: file %q: %w", logstore.ErrCorrupt, file, errChecksum)
	}
	if b[4] > watermarkFormat {
		return 0, fmt.Errorf("%w: file %q has format %d", ErrNewer, file, b[4])
	}
	return binary.LittleEndian.Uint64(b[5:]), nil
}

// checkWatermark loads the sequence number of the last stored batch, and returns ErrCorrupt if it is below
// the given watermark.
func (s *Store) checkWatermark(mark uint64) error {
	seq, _, err := s.getNumber(keySeq)
	if err != nil {
		return err
	}
	if seq < mark {
		return fmt.Errorf("%w: last batch is %d, but batch %d was durable: synced writes are gone",
			logstore.ErrCorrupt, seq, mark)
	}
	s.seq = seq
	s.marks.durable.Store(seq)
	return nil
}
