//go:build system

package crash

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// disk is a node's crashable file system. No sync completes while the mutex disk.power is write-locked, so
// the node cannot acknowledge data that is missing from a clone taken in that time.
type disk struct {
	vfs.FS
	power *sync.RWMutex
	fault *syncFault
}

// syncFault, once enabled, breaks the syncs of matching paths. They are skipped or, with syncFault.late,
// completed asynchronously.
type syncFault struct {
	matches func(path string) bool
	late    bool
	enabled atomic.Bool
}

func (d disk) file(path string, f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return file{f, path, d, new(sync.WaitGroup)}, nil
}

// Create implements vfs.FS.
func (d disk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, c)
	return d.file(name, f, err)
}

// ReuseForWrite implements vfs.FS.
func (d disk) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.ReuseForWrite(from, to, c)
	return d.file(to, f, err)
}

// OpenReadWrite implements vfs.FS.
func (d disk) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.OpenReadWrite(name, c, opts...)
	return d.file(name, f, err)
}

// OpenDir implements vfs.FS.
func (d disk) OpenDir(name string) (vfs.File, error) {
	f, err := d.FS.OpenDir(name)
	return d.file(name, f, err)
}

// file adds latency and faults to Sync and SyncData. SyncTo needs neither, because it does not guarantee
// durability.
type file struct {
	vfs.File
	path string
	disk disk
	late *sync.WaitGroup // asynchronous syncs in flight
}

// syncLatency returns a random latency, during which unsynced data accumulates for a crash to lose.
func syncLatency() time.Duration {
	if rand.N(20) == 0 {
		return rand.N(30 * time.Millisecond)
	}
	return rand.N(3 * time.Millisecond)
}

// sync runs the given sync function, subject to the disk's syncFault.
func (f file) sync(do func() error) error {
	l := f.disk.fault
	faulty := l != nil && l.enabled.Load() && l.matches(f.path)
	switch {
	case faulty && l.late:
		f.late.Go(func() { _ = f.withLatency(do) })
		return nil
	case faulty:
		return f.withLatency(func() error { return nil })
	}
	return f.withLatency(do)
}

func (f file) withLatency(do func() error) error {
	wait(syncLatency())
	f.disk.power.RLock()
	defer f.disk.power.RUnlock()
	return do()
}

// Sync implements vfs.File.
func (f file) Sync() error { return f.sync(f.File.Sync) }

// SyncData implements vfs.File.
func (f file) SyncData() error { return f.sync(f.File.SyncData) }

// Close implements vfs.File.
func (f file) Close() error {
	f.late.Wait()
	return f.File.Close()
}
