package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/encoding/protojson"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore/disk"
)

const (
	// QuarantineFile in a data directory prevents the use of its files. It holds the reason as text.
	QuarantineFile = "QUARANTINED"
	// quarantineDir has one subdirectory for each time that the node has set its files aside.
	quarantineDir = "quarantine"
	// ExportFile is the input for `mortise server init --from` in each of those subdirectories.
	ExportFile = "cluster.json"
)

// Quarantine marks a data directory that is proven to be rolled back or diverged. The next start sets its files aside,
// and the node rejoins as an empty one. The files are never deleted: they may be the best copy that is left.
type Quarantine struct {
	fs   vfs.FS
	dir  string
	once sync.Once
}

// reason returns the content of the mark in dir. The error wraps fs.ErrNotExist if there is none.
func (q *Quarantine) reason(dir string) (string, error) {
	f, err := q.fs.Open(q.fs.PathJoin(dir, QuarantineFile))
	if err != nil {
		return "", err
	}
	reason, err := io.ReadAll(io.LimitReader(f, 4<<10))
	return string(reason), errors.Join(err, f.Close())
}

// writeExport writes the file that SetAside moves along with the data.
func (q *Quarantine) writeExport(e *placementv1.ClusterExport) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true, Multiline: true}.Marshal(e)
	if err != nil {
		return err
	}
	return disk.WriteFile(q.fs, q.fs.PathJoin(q.dir, ExportFile), text)
}

// SetAside moves the files of a marked directory, which must be closed. The mark moves last, so a crash repeats this.
func (q *Quarantine) setAside(now time.Time) (string, error) {
	to := q.fs.PathJoin(q.dir, quarantineDir, now.UTC().Format("20060102T150405.000Z"))
	if err := q.fs.MkdirAll(to, 0o700); err != nil {
		return "", err
	}
	for _, name := range []string{ExportFile, GatewayMapFile, SnapshotDir, LogDir, QuarantineFile} {
		err := q.fs.Rename(q.fs.PathJoin(q.dir, name), q.fs.PathJoin(to, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		for _, dir := range []string{to, q.fs.PathDir(to), q.dir} {
			err = errors.Join(err, disk.SyncDir(q.fs, dir))
		}
		if err != nil {
			return "", err
		}
	}
	return to, nil
}

// latest describes the files that were last set aside, or returns nil if an admin has removed them.
func (q *Quarantine) latest() *placementv1.Quarantine {
	names, _ := q.fs.List(q.fs.PathJoin(q.dir, quarantineDir))
	if len(names) == 0 {
		return nil
	}
	path := q.fs.PathJoin(q.dir, quarantineDir, slices.Max(names))
	reason, _ := q.reason(path)
	return &placementv1.Quarantine{Path: path, Reason: strings.ToValidUTF8(reason, "?")}
}

// Impose marks the directory durably and returns the given error with the remedy added. It is safe for concurrent use.
func (q *Quarantine) Impose(reason error) error {
	var err error
	q.once.Do(func() {
		if err = disk.WriteFile(q.fs, q.fs.PathJoin(q.dir, QuarantineFile), []byte(reason.Error())); err == nil {
			err = disk.SyncDir(q.fs, q.dir)
		}
	})
	return errors.Join(q.explain(reason), err)
}

func (q *Quarantine) explain(reason error) error {
	return fmt.Errorf("data directory %s is quarantined: %w; a node was started on an old copy of its directory, or a "+
		"disk lost synced writes (see docs/operate/recovery.md): restart this node, which then keeps these files "+
		"in the subdirectory %s and rejoins", q.dir, reason, quarantineDir)
}
