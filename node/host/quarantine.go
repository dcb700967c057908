package host

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// quarantineFile in a data directory prevents the node from starting. It holds the reason as text.
const quarantineFile = "QUARANTINED"

// quarantine marks a data directory that a peer has proven to be rolled back or diverged. The proof lives in a
// leader's memory, so without the mark a restarted node would vote again.
type quarantine struct {
	fs   vfs.FS
	dir  string
	once sync.Once
}

// check returns an error with the reason and the remedy if the directory is marked.
func (q *quarantine) check() error {
	f, err := q.fs.Open(q.fs.PathJoin(q.dir, quarantineFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	reason, err := io.ReadAll(io.LimitReader(f, 4<<10))
	return errors.Join(q.explain(errors.New(string(reason))), err, f.Close())
}

// impose marks the directory durably and returns the given error with the remedy added. It is safe for concurrent use.
func (q *quarantine) impose(reason error) error {
	var err error
	q.once.Do(func() { err = q.write(reason.Error()) })
	return errors.Join(q.explain(reason), err)
}

func (q *quarantine) write(reason string) error {
	f, err := q.fs.Create(q.fs.PathJoin(q.dir, quarantineFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = io.WriteString(f, reason)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	dir, err := q.fs.OpenDir(q.dir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (q *quarantine) explain(reason error) error {
	return fmt.Errorf("data directory %s is quarantined: %w; a node was started on an old copy of its directory, or a "+
		"disk lost synced writes (see docs/recovery.md): move the directory away and start this node again",
		q.dir, reason)
}
