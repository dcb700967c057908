package disk

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// failStopFS intercepts write errors before Pebble sees them. Depending on the operation, Pebble would retry,
// panic unrecoverably or call Fatalf. Instead, the store fails and the operation blocks forever, so nothing
// more is written. OnFatal is expected to exit the process.
type failStopFS struct {
	vfs.FS
	fail func(error)
}

// check fails the store and blocks forever if err is not nil.
func (w failStopFS) check(op, name string, err error) {
	if err == nil {
		return
	}
	w.fail(fmt.Errorf("%s %s failed: %w", op, name, err))
	select {}
}

// Create implements vfs.FS.
func (w failStopFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := w.FS.Create(name, category)
	w.check("creating", name, err)
	return failStopFile{f, w, name}, nil
}

// ReuseForWrite implements vfs.FS.
func (w failStopFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := w.FS.ReuseForWrite(oldname, newname, category)
	w.check("reusing a file as", newname, err)
	return failStopFile{f, w, newname}, nil
}

// OpenReadWrite implements vfs.FS.
func (w failStopFS) OpenReadWrite(
	name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption,
) (vfs.File, error) {
	f, err := w.FS.OpenReadWrite(name, category, opts...)
	if err != nil {
		return nil, err
	}
	return failStopFile{f, w, name}, nil
}

// OpenDir implements vfs.FS.
func (w failStopFS) OpenDir(name string) (vfs.File, error) {
	f, err := w.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return failStopFile{f, w, name}, nil
}

// Rename implements vfs.FS.
func (w failStopFS) Rename(oldname, newname string) error {
	w.check("renaming a file to", newname, w.FS.Rename(oldname, newname))
	return nil
}

// Unwrap implements vfs.FS.
func (w failStopFS) Unwrap() vfs.FS { return w.FS }

type failStopFile struct {
	vfs.File
	fs   failStopFS
	name string
}

// Write implements vfs.File.
func (f failStopFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	f.fs.check("writing", f.name, err)
	return n, nil
}

// WriteAt implements vfs.File.
func (f failStopFile) WriteAt(p []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(p, off)
	f.fs.check("writing", f.name, err)
	return n, nil
}

// Sync implements vfs.File.
func (f failStopFile) Sync() error {
	f.fs.check("syncing", f.name, f.File.Sync())
	return nil
}

// SyncData implements vfs.File.
func (f failStopFile) SyncData() error {
	f.fs.check("syncing", f.name, f.File.SyncData())
	return nil
}

// SyncTo implements vfs.File.
func (f failStopFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	f.fs.check("syncing", f.name, err)
	return full, nil
}
