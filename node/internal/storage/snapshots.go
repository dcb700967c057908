package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// snapshotWriteRate limits the combined disk writes of local and received snapshots, in bytes per second. It is a
	// quarter of the slowest common cloud disks' 125 MiB/s, so that log syncs do not queue behind snapshots.
	snapshotWriteRate  = 32 << 20
	snapshotWriteBurst = 1 << 20
	// diskReserve is the free space that received snapshots must leave for the log.
	diskReserve = 256 << 20
	// writeErrorAge is how long a failed write is reported. The next attempt may be much later.
	writeErrorAge = time.Minute
)

// Snapshots is the snapshot directory, with rate-limited writes. It implements transport.Files.
type Snapshots struct {
	*snapshot.Dir
	proc  *process.Process
	fs    vfs.FS
	pacer *rate.Limiter
	// failure is the last write, unless that succeeded.
	failure atomic.Pointer[writeFailure]
}

type writeFailure struct {
	err error
	at  time.Time
}

func openSnapshots(proc *process.Process, fs vfs.FS) (*Snapshots, error) {
	dir, err := snapshot.Open(filepath.Join(proc.Config.DataDir, SnapshotDir), fs)
	return &Snapshots{
		Dir: dir, proc: proc, fs: fs, pacer: rate.NewLimiter(snapshotWriteRate, snapshotWriteBurst),
	}, err
}

// Open implements transport.Files.
func (s *Snapshots) Open(name string) (io.ReadCloser, int64, error) {
	file, err := s.OpenFile(name)
	if err != nil {
		return nil, 0, err
	}
	return file, file.Size(), nil
}

// AvailableBytes implements transport.Files.
func (s *Snapshots) AvailableBytes() (uint64, error) {
	du, err := s.fs.GetDiskUsage(s.proc.Config.DataDir)
	if errors.Is(err, vfs.ErrUnsupported) {
		return snapshot.MaxSize, nil
	}
	if err != nil {
		return 0, fmt.Errorf("get free space of %s: %w", s.proc.Config.DataDir, err)
	}
	return min(du.AvailBytes-min(du.AvailBytes, diskReserve), snapshot.MaxSize), nil
}

// Create implements transport.Files.
func (s *Snapshots) Create(ctx context.Context, name string, id shard.ID, index uint64) (transport.File, error) {
	r, err := s.Receive(name, id, index)
	if err != nil {
		return nil, err
	}
	return incomingSnapshot{r, pacedWriter{r, ctx, s.pacer}, s}, nil
}

// write durably writes a snapshot file and returns its size.
func (s *Snapshots) write(
	name string, id shard.ID, index uint64, content func(io.Writer) (int64, error),
) (int64, error) {
	w, err := s.Dir.Create(name, id, index)
	if err != nil {
		return 0, s.checkSync(err)
	}
	if _, err := content(w); err != nil {
		w.Abort()
		return 0, s.checkSync(err)
	}
	size, err := w.Commit()
	return size, s.checkSync(err)
}

// checkSync stops the node if err is a failed sync, and returns err. A retry is unsafe: it may succeed even though the
// kernel has dropped the dirty pages.
func (s *Snapshots) checkSync(err error) error {
	if errors.Is(err, snapshot.ErrSync) {
		s.proc.Fatal(err)
	}
	return err
}

// WriteAsync writes a worker's snapshot in the background and passes the result to report.
func (s *Snapshots) WriteAsync(q worker.WriteSnapshot, report func(worker.SnapshotWritten)) {
	s.proc.Work.Go(func() {
		defer q.Snapshot.Close()
		done := worker.SnapshotWritten{Shard: q.Shard, File: q.File, Index: q.Index}
		done.Bytes, done.Err = s.write(q.File, q.Shard, q.Index, func(w io.Writer) (int64, error) {
			return q.Snapshot.WriteTo(pacedWriter{w, s.proc.Ctx, s.pacer})
		})
		s.recordWrite(done.Err)
		report(done)
	})
}

func (s *Snapshots) recordWrite(err error) {
	if err == nil {
		s.failure.Store(nil)
	} else {
		s.failure.Store(&writeFailure{err, time.Now()})
	}
}

// WriteError returns why snapshots cannot be written, or "". Snapshots are rare, so it also asks the file system.
func (s *Snapshots) WriteError() string {
	if f := s.failure.Load(); f != nil && time.Since(f.at) < writeErrorAge {
		return f.err.Error()
	}
	for _, dir := range []string{s.proc.Config.DataDir, filepath.Join(s.proc.Config.DataDir, SnapshotDir)} {
		if err := unix.Access(dir, unix.W_OK); err != nil && !errors.Is(err, unix.ENOENT) {
			return dir + ": " + err.Error()
		}
	}
	return ""
}

// RemoveAsync removes a file in the background, and logs a failure.
func (s *Snapshots) RemoveAsync(name string) {
	s.proc.Work.Go(func() {
		if err := s.Remove(name); err != nil {
			s.proc.Log.Warn("failed to remove an obsolete snapshot", "file", name, "error", err)
		}
	})
}

// incomingSnapshot is a snapshot file that is being received from a peer.
type incomingSnapshot struct {
	*snapshot.Receiver
	paced pacedWriter
	store *Snapshots
}

func (r incomingSnapshot) Write(b []byte) (int, error) { return r.paced.Write(b) }

func (r incomingSnapshot) Commit() error {
	_, err := r.Receiver.Commit()
	return r.store.checkSync(err)
}

// pacedWriter is a rate-limited writer. It fails once ctx has ended.
type pacedWriter struct {
	w     io.Writer
	ctx   context.Context
	pacer *rate.Limiter
}

// maxPacedWrite is small enough that the snapshot writers copy the data into their buffer. That is required because a
// vfs.File may modify the slice that it is given. It must not exceed snapshotWriteBurst.
const maxPacedWrite = 32 << 10

// Write splits large writes, so that concurrent writers share the rate fairly.
func (p pacedWriter) Write(b []byte) (n int, err error) {
	for len(b) > 0 && err == nil {
		k := min(len(b), maxPacedWrite)
		if err = p.pacer.WaitN(p.ctx, k); err != nil {
			return n, err
		}
		k, err = p.w.Write(b[:k])
		n, b = n+k, b[k:]
	}
	return n, err
}
