package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrFileLost means that another program has deleted, replaced or truncated a file of an open store, or unmounted it.
var ErrFileLost = errors.New("a file of the data directory was changed while the node was running")

// fileChecksPerWatermark is the number of times that the store looks for its files in each Options.WatermarkInterval.
const fileChecksPerWatermark = 10

// trackingFS records the files that should exist. Writes to an open file succeed after it is deleted, so nothing else
// would notice that they are no longer durable. A file is dropped before it is removed, and added after it is created.
type trackingFS struct {
	vfs.FS
	mu    sync.Mutex
	files map[string]*fileState
}

// fileState is a file as the last check saw it. It is immutable.
type fileState struct {
	inode uint64 // 0 if unknown
	size  int64
}

// track adds path unless err is set, and returns err.
func (t *trackingFS) track(path string, err error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.files[path] = new(fileState)
	}
	return err
}

func (t *trackingFS) forget(paths ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range paths {
		delete(t.files, p)
	}
}

// Create implements vfs.FS.
func (t *trackingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	t.forget(name)
	f, err := t.FS.Create(name, c)
	return f, t.track(name, err)
}

// ReuseForWrite implements vfs.FS. It tolerates the loss of the obsolete file.
func (t *trackingFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	t.forget(from, to)
	f, err := t.FS.ReuseForWrite(from, to, c)
	if errors.Is(err, fs.ErrNotExist) {
		return t.Create(to, c)
	}
	return f, t.track(to, err)
}

// Rename implements vfs.FS.
func (t *trackingFS) Rename(from, to string) error {
	t.forget(from, to)
	return t.track(to, t.FS.Rename(from, to))
}

// Remove implements vfs.FS.
func (t *trackingFS) Remove(name string) error {
	t.forget(name)
	return t.FS.Remove(name)
}

// Unwrap implements vfs.FS.
func (t *trackingFS) Unwrap() vfs.FS { return t.FS }

// check returns an error for each tracked file that is gone, is another file or has shrunk, and drops those files.
func (t *trackingFS) check(through vfs.FS) map[string]error {
	t.mu.Lock()
	files := maps.Clone(t.files)
	t.mu.Unlock()
	lost := map[string]error{}
	for path, was := range files {
		now := new(fileState)
		info, err := through.Stat(path)
		if err == nil {
			if sys, ok := info.Sys().(*syscall.Stat_t); ok {
				now.inode = sys.Ino
			}
			now.size = info.Size()
			if was.inode != 0 && now.inode != was.inode || now.size < was.size {
				err = fmt.Errorf("%s was replaced or truncated", path)
			}
		}
		t.mu.Lock()
		if t.files[path] == was {
			t.files[path] = now
			if err != nil {
				lost[path] = err
				delete(t.files, path)
			}
		}
		t.mu.Unlock()
	}
	return lost
}

// Track makes the store fail if one of the files in dir whose name contains one of the given strings is lost. Files
// that are created through FS are tracked anyway. No file of dir may be removed during the call.
func (s *Store) Track(dir string, parts ...string) error {
	names, err := s.timed.List(dir)
	for _, name := range names {
		if slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(name, part) }) {
			_ = s.tracked.track(s.timed.PathJoin(dir, name), nil)
		}
	}
	return err
}

// checkFiles fails the store if it has lost a file. The memtables have the content of the write-ahead logs, so the
// loss of only those, as to a job that cleans up *.log, is repaired by a flush.
func (s *Store) checkFiles() {
	lost := s.tracked.check(s.timed)
	for _, path := range slices.Sorted(maps.Keys(lost)) {
		if !strings.HasSuffix(path, ".log") {
			s.fail(fmt.Errorf("%w: %w", ErrFileLost, lost[path]))
			return
		}
	}
	if len(lost) > 0 {
		s.log.Warn("another program changed the write-ahead log, which is being rewritten from memory; "+
			"keep log rotation and cleanup jobs out of the data directory", "files", slices.Sorted(maps.Keys(lost)))
		if err := s.guard(s.db.Flush); err != nil {
			s.fail(err)
		}
	}
}

// Verify returns an error unless the store could be reopened from its files. It flushes the memtables, which makes the
// write-ahead logs obsolete, and reads all tables from the disk.
func (s *Store) Verify(ctx context.Context) error {
	return s.use(func() error {
		s.checkFiles()
		if s.Failed() != nil {
			return s.Failed()
		}
		if err := s.db.Flush(); err != nil {
			return err
		}
		levels, err := s.db.SSTables()
		for _, table := range slices.Concat(levels...) {
			path := s.timed.PathJoin(s.opts.Dir, table.BackingSSTNum.String()+".sst")
			// A compaction may have removed the table.
			if err := s.verifyTable(ctx, path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("%s is damaged: %w", path, err)
			}
		}
		return err
	})
}

func (s *Store) verifyTable(ctx context.Context, path string) error {
	f, err := s.timed.Open(path)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	var o pebble.Options
	o.EnsureDefaults()
	r, err := sstable.NewReader(ctx, readable, o.MakeReaderOptions())
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	return errors.Join(r.ValidateBlockChecksums(), r.Close())
}

// Batch returns the number of the last synced batch. It never decreases in one directory, also across crashes.
func (s *Store) Batch() uint64 { return s.marks.durable.Load() }
