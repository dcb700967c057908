package storage

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/snapshot"
)

// snapshotsOn returns a snapshot store on fs, and a pointer that receives its fatal error.
func snapshotsOn(t *testing.T, fs vfs.FS) (*Snapshots, *atomic.Pointer[error]) {
	t.Helper()
	fatal := new(atomic.Pointer[error])
	s, err := openSnapshots(process.New(process.Config{}, func(err error) { fatal.Store(&err) }), fs)
	if err != nil {
		t.Fatal(err)
	}
	return s, fatal
}

func TestSnapshotDiskReserve(t *testing.T) {
	fs := vfs.NewMem()
	f, _ := snapshotsOn(t, fs)
	if free, err := f.AvailableBytes(); free != snapshot.MaxSize || err != nil {
		t.Errorf("unknown disk usage: got %d, %v, want MaxSize", free, err)
	}
	for avail, want := range map[uint64]uint64{0: 0, diskReserve: 0, diskReserve + 5: 5, 1 << 50: snapshot.MaxSize} {
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: avail, TotalBytes: 1 << 50})
		if free, err := f.AvailableBytes(); free != want || err != nil {
			t.Errorf("%d bytes available: got %d, %v, want %d", avail, free, err, want)
		}
	}
}

// Local and received snapshots share one rate limit, and their writes stop when the context is canceled.
func TestSnapshotWritesArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := snapshotsOn(t, vfs.NewMem())
		in, err := f.Create(t.Context(), "7-1-9.snap", 7, 9)
		if err != nil {
			t.Fatal(err)
		}
		defer in.Abort()
		const size = 8 << 20
		began := time.Now()
		done := make(chan error, 2)
		for _, w := range []io.Writer{in, pacedWriter{io.Discard, t.Context(), f.pacer}} {
			go func() {
				n, err := w.Write(make([]byte, size))
				if n != size && err == nil {
					err = io.ErrShortWrite
				}
				done <- err
			}()
		}
		for range 2 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		if took, want := time.Since(began).Seconds(),
			float64(2*size-snapshotWriteBurst)/snapshotWriteRate; took < want-0.01 || took > want+0.01 {
			t.Errorf("took %.3f s, want %.3f", took, want)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		var b bytes.Buffer
		if n, err := (pacedWriter{&b, ctx, f.pacer}).Write(make([]byte, size)); n != 0 ||
			!errors.Is(err, context.Canceled) {
			t.Errorf("canceled write: got %d, %v", n, err)
		}
	})
}

// A failed sync is also fatal for a snapshot received from a peer.
func TestFailedSyncOfReceivedSnapshot(t *testing.T) {
	mem := vfs.NewMem()
	src, _ := snapshotsOn(t, mem)
	w, err := src.Dir.Create("7-1-9.snap", 7, 9)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	r, _, err := src.Open("7-1-9.snap")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	content, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	var failing atomic.Bool
	f, fatal := snapshotsOn(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing.Load() && op.Kind == errorfs.OpFileSync {
			return errors.New("input/output error")
		}
		return nil
	})))
	for _, fail := range []bool{false, true} {
		failing.Store(fail)
		in, err := f.Create(t.Context(), "7-2-9.snap", 7, 9)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := in.Write(content); err != nil {
			t.Fatal(err)
		}
		if err := in.Commit(); errors.Is(err, snapshot.ErrSync) != fail {
			t.Errorf("failing %v: committed with %v", fail, err)
		}
		if got := fatal.Load(); (got != nil) != fail {
			t.Errorf("failing %v: got fatal error %v", fail, got)
		}
	}
}
