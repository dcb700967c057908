package disk

import (
	"fmt"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// timedFS registers every operation that may block on the disk with a stallDetector.
type timedFS struct {
	vfs.FS
	p *stallDetector
	// fail, if set, receives write errors before Pebble sees them. Depending on the operation, Pebble would retry,
	// panic unrecoverably or call Fatalf. Instead, the store fails and the operation blocks forever, so nothing
	// more is written. OnFatal is expected to exit the process.
	fail func(error)
}

// endWrite is stallDetector.end for an operation whose error must reach t.fail.
func (t timedFS) endWrite(o *operation, err *error) {
	t.p.end(o)
	if *err != nil && t.fail != nil {
		t.fail(fmt.Errorf("%s %s failed: %w", o.op, o.path, *err))
		select {}
	}
}

// wrap returns the function that wraps the result of opening the named file.
func (t timedFS) wrap(name string) func(vfs.File, error) (vfs.File, error) {
	return func(f vfs.File, err error) (vfs.File, error) {
		if err != nil {
			return nil, err
		}
		return timedFile{f, t, name}, nil
	}
}

// Create implements vfs.FS.
func (t timedFS) Create(name string, c vfs.DiskWriteCategory) (_ vfs.File, err error) {
	defer t.endWrite(t.p.begin("creating", name), &err)
	return t.wrap(name)(t.FS.Create(name, c))
}

// ReuseForWrite implements vfs.FS.
func (t timedFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (_ vfs.File, err error) {
	defer t.endWrite(t.p.begin("reusing a file as", to), &err)
	return t.wrap(to)(t.FS.ReuseForWrite(from, to, c))
}

// Open implements vfs.FS.
func (t timedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	defer t.p.end(t.p.begin("opening", name))
	return t.wrap(name)(t.FS.Open(name, opts...))
}

// OpenReadWrite implements vfs.FS.
func (t timedFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	defer t.p.end(t.p.begin("opening", name))
	return t.wrap(name)(t.FS.OpenReadWrite(name, c, opts...))
}

// OpenDir implements vfs.FS.
func (t timedFS) OpenDir(name string) (vfs.File, error) {
	defer t.p.end(t.p.begin("opening", name))
	return t.wrap(name)(t.FS.OpenDir(name))
}

// Link implements vfs.FS.
func (t timedFS) Link(from, to string) error {
	defer t.p.end(t.p.begin("linking", to))
	return t.FS.Link(from, to)
}

// Remove implements vfs.FS.
func (t timedFS) Remove(name string) error {
	defer t.p.end(t.p.begin("removing", name))
	return t.FS.Remove(name)
}

// RemoveAll implements vfs.FS.
func (t timedFS) RemoveAll(name string) error {
	defer t.p.end(t.p.begin("removing", name))
	return t.FS.RemoveAll(name)
}

// Rename implements vfs.FS.
func (t timedFS) Rename(from, to string) (err error) {
	defer t.endWrite(t.p.begin("renaming a file to", to), &err)
	return t.FS.Rename(from, to)
}

// MkdirAll implements vfs.FS.
func (t timedFS) MkdirAll(dir string, perm os.FileMode) error {
	defer t.p.end(t.p.begin("creating directory", dir))
	return t.FS.MkdirAll(dir, perm)
}

// List implements vfs.FS.
func (t timedFS) List(dir string) ([]string, error) {
	defer t.p.end(t.p.begin("listing", dir))
	return t.FS.List(dir)
}

// Stat implements vfs.FS.
func (t timedFS) Stat(name string) (vfs.FileInfo, error) {
	defer t.p.end(t.p.begin("reading metadata of", name))
	return t.FS.Stat(name)
}

// GetDiskUsage implements vfs.FS.
func (t timedFS) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	defer t.p.end(t.p.begin("measuring free space of", dir))
	return t.FS.GetDiskUsage(dir)
}

// Unwrap implements vfs.FS.
func (t timedFS) Unwrap() vfs.FS { return t.FS }

type timedFile struct {
	vfs.File
	fs   timedFS
	name string
}

// Read implements io.Reader.
func (f timedFile) Read(b []byte) (int, error) {
	defer f.fs.p.end(f.fs.p.begin("reading", f.name))
	return f.File.Read(b)
}

// ReadAt implements io.ReaderAt.
func (f timedFile) ReadAt(b []byte, off int64) (int, error) {
	defer f.fs.p.end(f.fs.p.begin("reading", f.name))
	return f.File.ReadAt(b, off)
}

// Write implements io.Writer.
func (f timedFile) Write(b []byte) (_ int, err error) {
	defer f.fs.endWrite(f.fs.p.begin("writing", f.name), &err)
	return f.File.Write(b)
}

// WriteAt implements io.WriterAt.
func (f timedFile) WriteAt(b []byte, off int64) (_ int, err error) {
	defer f.fs.endWrite(f.fs.p.begin("writing", f.name), &err)
	return f.File.WriteAt(b, off)
}

// Preallocate implements vfs.File.
func (f timedFile) Preallocate(off, n int64) error {
	defer f.fs.p.end(f.fs.p.begin("preallocating", f.name))
	return f.File.Preallocate(off, n)
}

// Sync implements vfs.File.
func (f timedFile) Sync() (err error) {
	defer f.fs.endWrite(f.fs.p.begin("syncing", f.name), &err)
	return f.File.Sync()
}

// SyncTo implements vfs.File.
func (f timedFile) SyncTo(n int64) (_ bool, err error) {
	defer f.fs.endWrite(f.fs.p.begin("syncing", f.name), &err)
	return f.File.SyncTo(n)
}

// SyncData implements vfs.File.
func (f timedFile) SyncData() (err error) {
	defer f.fs.endWrite(f.fs.p.begin("syncing", f.name), &err)
	return f.File.SyncData()
}

// Close implements io.Closer.
func (f timedFile) Close() error {
	defer f.fs.p.end(f.fs.p.begin("closing", f.name))
	return f.File.Close()
}
