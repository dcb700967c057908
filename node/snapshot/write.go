package snapshot

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/shard"
)

const (
	magic      = "MRTSNAP\n"
	format     = 1
	headerLen  = 24
	trailerLen = 12
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func header(s shard.ID, index uint64) []byte {
	b := append([]byte(magic), format, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, uint32(s))
	return binary.LittleEndian.AppendUint64(b, index)
}

var errEnded = errors.New("snapshot was committed or aborted already")

// tmpFile is an uncommitted snapshot file.
type tmpFile struct {
	dir       *Dir
	name, tmp string
	file      vfs.File
	buf       *bufio.Writer
	size      int64
	err       error // first error; prevents the commit
	ended     bool
}

func (f *Dir) create(name string) (*tmpFile, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	t := &tmpFile{dir: f, name: name, tmp: fmt.Sprintf("%s.%d%s", name, f.tmp.Add(1), tmpSuffix)}
	f.mu.Lock()
	f.writing[t.tmp] = true
	f.mu.Unlock()
	file, err := f.fs.Create(f.path(t.tmp), vfs.WriteCategoryUnspecified)
	if err != nil {
		f.untrack(t.tmp)
		return nil, fmt.Errorf("snapshot %s: %w", name, err)
	}
	t.file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: bytesPerSync})
	t.buf = bufio.NewWriterSize(t.file, 64<<10)
	return t, nil
}

func (f *Dir) untrack(tmp string) {
	f.mu.Lock()
	delete(f.writing, tmp)
	f.mu.Unlock()
}

func (t *tmpFile) write(p []byte) (int, error) {
	if t.err == nil && t.ended {
		t.err = errEnded
	}
	if t.err == nil && t.size+int64(len(p)) > MaxSize {
		t.err = fmt.Errorf("snapshot %s: %w: more than %d bytes", t.name, ErrTooLarge, int64(MaxSize))
	}
	if t.err != nil {
		return 0, t.err
	}
	n, err := t.buf.Write(p)
	t.size += int64(n)
	if err != nil {
		t.err = fmt.Errorf("snapshot %s: %w", t.name, err)
	}
	return n, t.err
}

// commit verifies the file's checksum, shard and index, and durably renames it, replacing any existing file.
func (t *tmpFile) commit(s shard.ID, index uint64) error {
	if t.ended {
		return errEnded
	}
	if t.err == nil {
		if err := t.buf.Flush(); err != nil {
			t.err = fmt.Errorf("snapshot %s: %w", t.name, err)
		}
	}
	if t.err == nil {
		t.err = t.verify(s, index)
	}
	if t.err == nil {
		if err := t.file.Sync(); err != nil {
			t.err = fmt.Errorf("%w: %s: %w", ErrSync, t.name, err)
		}
	}
	if t.err != nil {
		err := t.err
		t.Abort()
		return err
	}
	t.ended = true
	defer t.dir.untrack(t.tmp)
	f := t.dir
	if err := t.file.Close(); err != nil {
		_ = f.fs.Remove(f.path(t.tmp))
		return fmt.Errorf("snapshot %s: %w", t.name, err)
	}
	if err := f.fs.Rename(f.path(t.tmp), f.path(t.name)); err != nil {
		_ = f.fs.Remove(f.path(t.tmp))
		return fmt.Errorf("snapshot %s: %w", t.name, err)
	}
	return f.sync(f.dir)
}

func (t *tmpFile) verify(s shard.ID, index uint64) error {
	in, err := t.dir.open(t.tmp)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	if in.Shard != s || in.Index != index {
		return fmt.Errorf("%w: %s: got shard %d at index %d, want shard %d at index %d",
			ErrDamaged, t.name, in.Shard, in.Index, s, index)
	}
	return nil
}

// Abort removes the unfinished file. After Commit it does nothing.
func (t *tmpFile) Abort() {
	if t.ended {
		return
	}
	t.ended = true
	_ = t.file.Close()
	_ = t.dir.fs.Remove(t.dir.path(t.tmp))
	t.dir.untrack(t.tmp)
}

// Writer writes a new snapshot. Not safe for concurrent use.
type Writer struct {
	*tmpFile
	shard shard.ID
	index uint64
	sum   uint32
}

// Create starts writing a snapshot of a shard at a log index. The caller must call Commit or Abort.
func (f *Dir) Create(name string, s shard.ID, index uint64) (*Writer, error) {
	t, err := f.create(name)
	if err != nil {
		return nil, err
	}
	w := &Writer{tmpFile: t, shard: s, index: index}
	if _, err := w.Write(header(s, index)); err != nil {
		t.Abort()
		return nil, err
	}
	return w, nil
}

// Write implements io.Writer. Errors are sticky.
func (w *Writer) Write(p []byte) (int, error) {
	// Checksum before buffering, so that later memory corruption is detected.
	w.sum = crc32.Update(w.sum, castagnoli, p)
	return w.write(p)
}

// Commit verifies the file by reading it back, makes it durable under its name and returns its size in bytes.
// On error the temporary file is removed and the snapshot must not be used. A failed verification wraps
// ErrDamaged, and a failed sync ErrSync.
func (w *Writer) Commit() (int64, error) {
	b := binary.LittleEndian.AppendUint64(nil, uint64(w.size-headerLen))
	if _, err := w.Write(b); err == nil {
		_, _ = w.write(binary.LittleEndian.AppendUint32(nil, w.sum)) // a write error is sticky; w.commit returns it
	}
	return w.size, w.commit(w.shard, w.index)
}

// Receiver stores a snapshot file streamed from a peer. It is not safe for concurrent use.
type Receiver struct {
	*tmpFile
	shard shard.ID
	index uint64
}

// Receive starts receiving a snapshot of the given shard and index. The caller must call Commit or Abort.
func (f *Dir) Receive(name string, s shard.ID, index uint64) (*Receiver, error) {
	t, err := f.create(name)
	if err != nil {
		return nil, err
	}
	return &Receiver{t, s, index}, nil
}

// Write appends raw file bytes, which include the header and trailer.
func (r *Receiver) Write(p []byte) (int, error) { return r.write(p) }

// Commit verifies the file, makes it durable and returns its size in bytes. If it is corrupt or has another
// shard or index, Commit removes it and returns an error that wraps ErrDamaged.
func (r *Receiver) Commit() (int64, error) {
	return r.size, r.commit(r.shard, r.index)
}
