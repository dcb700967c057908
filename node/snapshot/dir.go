package snapshot

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/logstore"
)

const (
	suffix    = ".snap"
	tmpSuffix = ".tmp"
	maxName   = 200
	// MaxSize is the maximum size in bytes of a written or received file.
	MaxSize = 4 << 30
	// bytesPerSync paces writeback, so that log syncs do not queue behind a whole snapshot.
	bytesPerSync = 512 << 10
)

var (
	// ErrSync reports a failed sync. The file's durability is unknown and the node must stop.
	ErrSync = errors.New("snapshot could not be synced to disk")
	// ErrDamaged reports a missing or corrupt file. If a log's base refers to the file, the log store is
	// corrupt; a received file must be sent again.
	ErrDamaged = errors.New("snapshot is damaged")
	// ErrTooLarge reports a file larger than MaxSize.
	ErrTooLarge = errors.New("snapshot is too large")
	// ErrName reports a name that CheckName rejects.
	ErrName = errors.New("invalid snapshot file name")
	// ErrNewer: written by a newer version of this program.
	ErrNewer = errors.New("snapshot was written by a newer version")
)

// Dir is a directory of snapshot files. It is safe for concurrent use.
type Dir struct {
	dir string
	fs  vfs.FS
	// tmp is a counter that makes temporary file names unique.
	tmp atomic.Uint64

	mu sync.Mutex
	// writing holds the temporary files in use, which RemoveUnused skips.
	writing map[string]bool
}

// Open opens or creates a snapshot directory. A nil fsys means vfs.Default. The caller must ensure exclusive
// access, normally through the log store's directory lock.
func Open(dir string, fsys vfs.FS) (*Dir, error) {
	if fsys == nil {
		fsys = vfs.Default
	}
	f := &Dir{dir: dir, fs: fsys, writing: map[string]bool{}}
	if err := fsys.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("snapshot directory: %w", err)
	}
	// Make the directory's entry in its parent durable.
	if err := f.sync(fsys.PathDir(dir)); err != nil {
		return nil, err
	}
	return f, nil
}

func (f *Dir) path(name string) string { return f.fs.PathJoin(f.dir, name) }

// sync syncs a directory.
func (f *Dir) sync(dir string) error {
	d, err := f.fs.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSync, err)
	}
	err = d.Sync()
	if e := d.Close(); err == nil {
		err = e
	}
	if err != nil {
		return fmt.Errorf("%w: directory %s: %w", ErrSync, dir, err)
	}
	return nil
}

// CheckName returns an error that wraps ErrName unless name is a plain ".snap" file name. It prevents path
// traversal by names from peers.
func CheckName(name string) error {
	ok := strings.HasSuffix(name, suffix) && len(name) > len(suffix) && len(name) <= maxName && name[0] != '.'
	for _, c := range []byte(name) {
		ok = ok && (c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' ||
			c == '-' || c == '_' || c == '.')
	}
	if !ok {
		return fmt.Errorf("%w: %.64q: want up to %d letters, digits, '-', '_' or '.', and %q at the end",
			ErrName, name, maxName, suffix)
	}
	return nil
}

// Remove deletes a committed file if it exists. Open readers are unaffected.
func (f *Dir) Remove(name string) error {
	if err := CheckName(name); err != nil {
		return err
	}
	if err := f.fs.Remove(f.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("snapshot %s: %w", name, err)
	}
	return nil
}

// Names returns the sorted names of the committed files.
func (f *Dir) Names() ([]string, error) {
	all, err := f.fs.List(f.dir)
	if err != nil {
		return nil, fmt.Errorf("snapshot directory: %w", err)
	}
	all = slices.DeleteFunc(all, func(n string) bool { return CheckName(n) != nil })
	slices.Sort(all)
	return all, nil
}

// RemoveUnused deletes abandoned temporary files and all snapshots except the given ones, and returns the
// number of deleted files. Call it at startup with the snapshots that the log store refers to. If one of
// those is missing, it deletes nothing and returns an error that wraps logstore.ErrCorrupt.
func (f *Dir) RemoveUnused(keep map[string]bool) (removed int, err error) {
	all, err := f.fs.List(f.dir)
	if err != nil {
		return 0, fmt.Errorf("snapshot directory: %w", err)
	}
	for name, wanted := range keep {
		if wanted && !slices.Contains(all, name) {
			return 0, fmt.Errorf("%w: snapshot %s, which the log refers to, is missing", logstore.ErrCorrupt, name)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range all {
		old := CheckName(name) == nil && !keep[name]
		left := strings.HasSuffix(name, tmpSuffix) && !f.writing[name]
		if !old && !left {
			continue
		}
		if err := f.fs.Remove(f.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return removed, fmt.Errorf("snapshot directory: %w", err)
		}
		removed++
	}
	return removed, nil
}
