package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Subdirectories of the data directory.
const (
	LogDir      = "log"
	SnapshotDir = "snapshots"
)

// GatewayMapFile is the file in a data directory in which a gateway caches the placement map. It binds the gateway to
// one cluster, so it is set aside with the files of a quarantined node.
const GatewayMapFile = "gateway-map"

// Keys of the node's metadata in the log store.
const (
	MetaMap   = "map"       // the newest known placement map
	MetaInit  = "init-plan" // the progress of a `mortise server init` started on this node
	MetaJoin  = "join"      // the nonce that identifies this directory until it has a node ID
	MetaRuns  = "runs"      // the latest runs of this directory
	MetaPeers = "peers"     // the positions of the peers' directories
	// MetaLeaders is when each replica last knew a leader.
	MetaLeaders = "leaders"
	// MetaCrashes is the number of crashes in a row, if the current run crashes too.
	MetaCrashes = "crashes"
)

// startupSyncTimeout bounds the wait for the writes of a bootstrap or a recovery.
const startupSyncTimeout = 30 * time.Second

// Dir is the node's data directory. It implements lifecycle.Storage.
type Dir struct {
	Proc          *process.Process
	Log           *disk.Store
	Snapshots     *Snapshots
	Quarantine    *Quarantine
	SetAside      atomic.Pointer[placementv1.Quarantine]
	verifiedUntil time.Time
	startupWrites syncCounter
}

// OpenLog locks the data directory and opens the log store. If the directory is quarantined, it starts an empty one.
func (s *Dir) OpenLog(o disk.Options) (err error) {
	o.Dir, o.Logger, o.OnFatal = filepath.Join(s.Proc.Config.DataDir, LogDir), s.Proc.Log, s.Proc.Fatal
	s.Log, err = disk.Open(o)
	if err != nil {
		return err
	}
	s.Quarantine = &Quarantine{fs: cmp.Or(o.FS, vfs.Default), dir: s.Proc.Config.DataDir}
	reason, err := s.Quarantine.reason(s.Proc.Config.DataDir)
	if errors.Is(err, fs.ErrNotExist) {
		s.SetAside.Store(s.Quarantine.latest())
		return nil
	}
	if err == nil {
		s.exportQuarantined()
	}
	if err := errors.Join(err, s.Log.Close()); err != nil {
		return err
	}
	path, err := s.Quarantine.setAside(time.Now())
	if err != nil {
		return fmt.Errorf("set aside the quarantined files of %s: %w", s.Proc.Config.DataDir, err)
	}
	s.Proc.Log.Warn("moved the quarantined files; rejoining without them", "to", path, "reason", reason)
	return s.OpenLog(o)
}

// Load opens the snapshots, and returns the replicas in the log store. It must follow OpenLog.
func (s *Dir) Load() (_ []logstore.ReplicaState, err error) {
	s.Snapshots, err = openSnapshots(s.Proc, s.Log.FS())
	if err != nil {
		return nil, err
	}
	if err := s.Log.Track(filepath.Join(s.Proc.Config.DataDir, SnapshotDir), ".snap"); err != nil {
		return nil, err
	}
	return s.Log.Load()
}

// exportQuarantined writes the cluster's configuration next to the quarantined files. If all nodes are quarantined,
// none is left to serve `mortise cluster export`. A failure does not prevent the node from rejoining.
func (s *Dir) exportQuarantined() {
	m, err := (&Maps{storage: s}).Load()
	if err == nil {
		err = s.Quarantine.writeExport(placement.Export(m, nil, time.Now()))
	}
	if err != nil {
		s.Proc.Log.Warn("failed to export the configuration from the quarantined files", "error", err)
	}
}

// RefreshSetAside notices that an admin has removed the quarantined files. Status requests must not wait for the disk.
func (s *Dir) RefreshSetAside() {
	if s.SetAside.Load() != nil {
		s.SetAside.Store(s.Quarantine.latest())
	}
}

// Verify reads the files from which a shard's replica would restart. The log store is shared, so its result is reused
// for the other shards of the same `mortise cluster verify`. Calls must not overlap.
func (s *Dir) Verify(ctx context.Context, id shard.ID) error {
	if began := time.Now(); began.After(s.verifiedUntil) {
		if err := s.Log.Verify(ctx); err != nil {
			return err
		}
		s.verifiedUntil = time.Now().Add(max(time.Second, 10*time.Since(began)))
	}
	names, err := s.Snapshots.Names()
	for _, name := range names {
		if !strings.HasPrefix(name, fmt.Sprint(id, "-")) {
			continue
		}
		// The replica may have removed the file. The log store notices if anything else has.
		if r, err := s.Snapshots.Dir.Open(name); err == nil {
			_ = r.Close()
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return err
}

// Put durably stores a message as metadata.
func (s *Dir) Put(key string, m proto.Message) error {
	b, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return s.Log.PutMeta(key, b)
}

// Get reads the message that Put has stored. Without one, m stays empty.
func (s *Dir) Get(key string, m proto.Message) error {
	b, err := s.Log.Meta(key)
	if err == nil && proto.Unmarshal(b, m) != nil {
		return fmt.Errorf("%w: the stored %s cannot be decoded", logstore.ErrCorrupt, key)
	}
	return err
}

// ReplicaManager returns a manager that keeps the node's replicas in this directory.
func (s *Dir) ReplicaManager(node uint64) *lifecycle.Manager {
	return &lifecycle.Manager{
		Node: node, Storage: s, Logger: s.Proc.Log, Limits: s.Proc.Config.ShardLimits,
		InjectedMaps: s.Proc.Config.InjectedMaps,
	}
}

func (s *Dir) OpenSnapshot(name string) (io.ReadCloser, error) {
	return s.Snapshots.Dir.Open(name)
}

func (s *Dir) WriteSnapshot(name string, id shard.ID, index uint64, content io.WriterTo) error {
	_, err := s.Snapshots.write(name, id, index, content.WriteTo)
	return err
}

func (s *Dir) CollectSnapshots(keep map[string]bool) error {
	_, err := s.Snapshots.RemoveUnused(keep)
	return err
}

func (s *Dir) Destroyed(id shard.ID, replica uint64) bool { return s.Log.Destroyed(id, replica) }

func (s *Dir) Append(writes []logstore.Append, wait bool) error {
	count := s.startupWrites.submit(len(writes))
	s.Log.Submit(writes)
	if !wait {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(s.Proc.Ctx, startupSyncTimeout,
		fmt.Errorf("the disk did not sync within %v", startupSyncTimeout))
	defer cancel()
	return s.startupWrites.wait(ctx, count)
}

// Synced takes the number of Append's writes that have become durable.
func (s *Dir) Synced(writes int) { s.startupWrites.done(writes) }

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
		if !await.Receive(ctx, changed) {
			return context.Cause(ctx)
		}
	}
}

// ExplainLoadError adds the remedy to an error from lifecycle.Manager.Load.
func ExplainLoadError(err error, dir string, id disk.Identity) error {
	if errors.Is(err, snapshot.ErrDamaged) {
		err = fmt.Errorf("%w: %w", logstore.ErrCorrupt, err)
	}
	switch {
	case errors.Is(err, lifecycle.ErrRemoved):
		return fmt.Errorf("data directory %s belongs to node %d of cluster %s, but %w: "+
			"start with an empty directory to join as a new node", dir, id.NodeID, id.ClusterID, err)
	case errors.Is(err, logstore.ErrCorrupt):
		return fmt.Errorf("%w: do not reuse data directory %s; move it away and join as a new node, and keep it "+
			"until the cluster is healthy", err, dir)
	}
	return err
}
