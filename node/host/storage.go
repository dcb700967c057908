package host

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/shard"
)

// Subdirectories of the data directory.
const (
	logDir      = "log"
	snapshotDir = "snapshots"
)

// Keys of the node's metadata in the log store.
const (
	metaMap  = "map"       // the newest known placement map
	metaInit = "init-plan" // the progress of a `mortise server init` started on this node
	metaJoin = "join"      // the nonce that identifies this directory until it has a node ID
)

// startupSyncTimeout bounds the wait for the writes of a bootstrap or a recovery.
const startupSyncTimeout = 30 * time.Second

// storage is the node's data directory. It implements lifecycle.Storage.
type storage struct {
	proc          *process
	log           *disk.Store
	snapshots     *snapshotStore
	quarantine    *quarantine
	startupWrites syncCounter
}

// openLog locks the data directory and opens the log store. It fails if the directory is quarantined.
func (s *storage) openLog(o disk.Options) (err error) {
	o.Dir, o.Logger, o.OnFatal = filepath.Join(s.proc.cfg.DataDir, logDir), s.proc.log, s.proc.fatal
	if s.log, err = disk.Open(o); err != nil {
		return err
	}
	s.quarantine = &quarantine{fs: s.log.FS(), dir: s.proc.cfg.DataDir}
	return s.quarantine.check()
}

func (s *storage) replicaManager(node uint64) *lifecycle.Manager {
	return &lifecycle.Manager{Node: node, Storage: s, Logger: s.proc.log, WallClock: time.Now}
}

func (s *storage) OpenSnapshot(name string) (io.ReadCloser, error) {
	return s.snapshots.Dir.Open(name)
}

func (s *storage) WriteSnapshot(name string, id shard.ID, index uint64, content io.WriterTo) error {
	_, err := s.snapshots.write(name, id, index, content.WriteTo)
	return err
}

func (s *storage) CollectSnapshots(keep map[string]bool) error {
	_, err := s.snapshots.RemoveUnused(keep)
	return err
}

func (s *storage) Destroyed(id shard.ID, replica uint64) bool { return s.log.Destroyed(id, replica) }

func (s *storage) Append(writes []logstore.Append, wait bool) error {
	count := s.startupWrites.submit(len(writes))
	s.log.Submit(writes)
	if !wait {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(s.proc.ctx, startupSyncTimeout,
		fmt.Errorf("the disk did not sync within %v", startupSyncTimeout))
	defer cancel()
	return s.startupWrites.wait(ctx, count)
}

// syncCounter tracks the log writes made before the workers start. Writes complete in order, and the counts are
// cumulative, so late completions from an attempt that timed out are not mistaken for those of its retry.
type syncCounter struct {
	mu                sync.Mutex
	submitted, synced int
	changed           chan struct{} // created by wait; closed and cleared when writes become durable
}

// submit records k writes and returns the count at which they are all durable.
func (c *syncCounter) submit(k int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.submitted += k
	return c.submitted
}

func (c *syncCounter) done(k int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.synced += k
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

func (c *syncCounter) wait(ctx context.Context, count int) error {
	for {
		c.mu.Lock()
		if c.changed == nil {
			c.changed = make(chan struct{})
		}
		have, changed := c.synced, c.changed
		c.mu.Unlock()
		if have >= count {
			return nil
		}
		if !receive(ctx, changed) {
			return context.Cause(ctx)
		}
	}
}
