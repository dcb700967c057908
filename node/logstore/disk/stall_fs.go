package disk

import (
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// timedFS registers every operation that may block on the disk with a stallDetector.
type timedFS struct {
	vfs.FS
	p *stallDetector
}

func (t timedFS) file(op, name string, open func() (vfs.File, error)) (vfs.File, error) {
	o := t.p.begin(op, name)
	f, err := open()
	t.p.end(o)
	if err != nil {
		return nil, err
	}
	return timedFile{f, t.p, name}, nil
}

func (p *stallDetector) do(op, name string, f func() error) error {
	o := p.begin(op, name)
	defer p.end(o)
	return f()
}

// Create implements vfs.FS.
func (t timedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return t.file("creating", name, func() (vfs.File, error) { return t.FS.Create(name, c) })
}

// ReuseForWrite implements vfs.FS.
func (t timedFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return t.file("reusing a file as", to, func() (vfs.File, error) { return t.FS.ReuseForWrite(from, to, c) })
}

// Open implements vfs.FS.
func (t timedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return t.file("opening", name, func() (vfs.File, error) { return t.FS.Open(name, opts...) })
}

// OpenReadWrite implements vfs.FS.
func (t timedFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return t.file("opening", name, func() (vfs.File, error) { return t.FS.OpenReadWrite(name, c, opts...) })
}

// OpenDir implements vfs.FS.
func (t timedFS) OpenDir(name string) (vfs.File, error) {
	return t.file("opening", name, func() (vfs.File, error) { return t.FS.OpenDir(name) })
}

// Link implements vfs.FS.
func (t timedFS) Link(from, to string) error {
	return t.p.do("linking", to, func() error { return t.FS.Link(from, to) })
}

// Remove implements vfs.FS.
func (t timedFS) Remove(name string) error {
	return t.p.do("removing", name, func() error { return t.FS.Remove(name) })
}

// RemoveAll implements vfs.FS.
func (t timedFS) RemoveAll(name string) error {
	return t.p.do("removing", name, func() error { return t.FS.RemoveAll(name) })
}

// Rename implements vfs.FS.
func (t timedFS) Rename(from, to string) error {
	return t.p.do("renaming a file to", to, func() error { return t.FS.Rename(from, to) })
}

// MkdirAll implements vfs.FS.
func (t timedFS) MkdirAll(dir string, perm os.FileMode) error {
	return t.p.do("creating directory", dir, func() error { return t.FS.MkdirAll(dir, perm) })
}

// List implements vfs.FS.
func (t timedFS) List(dir string) (names []string, err error) {
	err = t.p.do("listing", dir, func() error { names, err = t.FS.List(dir); return err })
	return names, err
}

// Stat implements vfs.FS.
func (t timedFS) Stat(name string) (i vfs.FileInfo, err error) {
	err = t.p.do("reading metadata of", name, func() error { i, err = t.FS.Stat(name); return err })
	return i, err
}

// GetDiskUsage implements vfs.FS.
func (t timedFS) GetDiskUsage(dir string) (u vfs.DiskUsage, err error) {
	err = t.p.do("measuring free space of", dir, func() error { u, err = t.FS.GetDiskUsage(dir); return err })
	return u, err
}

// Unwrap implements vfs.FS.
func (t timedFS) Unwrap() vfs.FS { return t.FS }

type timedFile struct {
	vfs.File
	p    *stallDetector
	name string
}

// Read implements io.Reader.
func (f timedFile) Read(b []byte) (int, error) {
	defer f.p.end(f.p.begin("reading", f.name))
	return f.File.Read(b)
}

// ReadAt implements io.ReaderAt.
func (f timedFile) ReadAt(b []byte, off int64) (int, error) {
	defer f.p.end(f.p.begin("reading", f.name))
	return f.File.ReadAt(b, off)
}

// Write implements io.Writer.
func (f timedFile) Write(b []byte) (int, error) {
	defer f.p.end(f.p.begin("writing", f.name))
	return f.File.Write(b)
}

// WriteAt implements io.WriterAt.
func (f timedFile) WriteAt(b []byte, off int64) (int, error) {
	defer f.p.end(f.p.begin("writing", f.name))
	return f.File.WriteAt(b, off)
}

// Preallocate implements vfs.File.
func (f timedFile) Preallocate(off, n int64) error {
	defer f.p.end(f.p.begin("preallocating", f.name))
	return f.File.Preallocate(off, n)
}

// Sync implements vfs.File.
func (f timedFile) Sync() error {
	defer f.p.end(f.p.begin("syncing", f.name))
	return f.File.Sync()
}

// SyncTo implements vfs.File.
func (f timedFile) SyncTo(n int64) (bool, error) {
	defer f.p.end(f.p.begin("syncing", f.name))
	return f.File.SyncTo(n)
}

// SyncData implements vfs.File.
func (f timedFile) SyncData() error {
	defer f.p.end(f.p.begin("syncing", f.name))
	return f.File.SyncData()
}

// Close implements io.Closer.
func (f timedFile) Close() error {
	defer f.p.end(f.p.begin("closing", f.name))
	return f.File.Close()
}
