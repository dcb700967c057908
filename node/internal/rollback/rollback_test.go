package rollback

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
)

// openWitness begins a run in a new data directory.
func openWitness(t *testing.T) *Witness {
	t.Helper()
	cfg := process.Config{DataDir: t.TempDir(), LeaseFile: filepath.Join(t.TempDir(), "leases.json")}
	dir := &storage.Dir{Proc: process.New(cfg, func(err error) { t.Error(err) })}
	if err := dir.OpenLog(disk.Options{OnSynced: func(w []logstore.Append) { dir.Synced(len(w)) }}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Log.Close() })
	w := NewWitness(dir, storage.NewMaps(dir), nil)
	_, err := dir.Load()
	if err := errors.Join(err, w.Begin(), dir.Log.PutIdentity(disk.Identity{ClusterID: "c", NodeID: 1})); err != nil {
		t.Fatal(err)
	}
	return w
}

// Node 2 was replaced, and has then run with a restored copy of this directory. It must not disprove the original.
func TestFormerMemberIsNoWitness(t *testing.T) {
	w, quarantined := openWitness(t), false
	w.rolledBack = func(error) { quarantined = true }
	w.maps.Set(&placementv1.Map{Generation: 1, NextNodeId: 4, Nodes: []*placementv1.Node{{Id: 1}, {Id: 3}}})
	ofCopy := &nodev1.Position{Run: 2, RunId: 2}
	if err := w.Check(2, ofCopy); err == nil || quarantined {
		t.Errorf("former member: got %v, quarantined: %v; want only an error", err, quarantined)
	}
	if err := w.Check(3, ofCopy); err == nil || !quarantined {
		t.Errorf("member: got %v, quarantined: %v; want both", err, quarantined)
	}
}

// A grant can apply before the node has synced it, so the file must follow the syncs and not the grants.
func TestLeaseFileFollowsLog(t *testing.T) {
	w := openWitness(t)
	f := NewLeaseFile(w.storage.Proc, w)
	f.RecordRun(new(placementv1.Map))
	before := w.Batch()
	vote := logstore.Append{Replica: 1, Base: &logstore.Base{}, HardState: &logstore.HardState{Term: 1}, NeedSync: true}
	if err := w.storage.Append([]logstore.Append{vote}, true); err != nil {
		t.Fatal(err)
	}
	synced := w.Batch()
	f.Update(new(placementv1.Map), new(workerpool.Pool), false)
	if got := f.Read().Position.GetBatch(); got < synced || got == before {
		t.Errorf("the file records batch %d, but the node has advanced from batch %d to %d", got, before, synced)
	}
}

// The host has run node 1 of another history before. Its file says nothing about this directory.
func TestLeaseFileOfAnotherHistory(t *testing.T) {
	joinedWith := func(nonce uint64) *placementv1.Map {
		return &placementv1.Map{Nodes: []*placementv1.Node{{Id: 1, JoinNonce: nonce}}}
	}
	earlier, w := openWitness(t), openWitness(t)
	w.storage.Proc.Config.LeaseFile = earlier.storage.Proc.Config.LeaseFile
	NewLeaseFile(earlier.storage.Proc, earlier).RecordRun(joinedWith(7))
	f, id := NewLeaseFile(w.storage.Proc, w), disk.Identity{ClusterID: "c", NodeID: 1}
	if err := f.CheckRollback(id, joinedWith(8)); err != nil {
		t.Errorf("another directory: %v", err)
	}
	if f.CheckRollback(id, joinedWith(7)) == nil {
		t.Error("a copy of the same directory was accepted")
	}
}

func TestFailedLeaseFileWriteIsRetried(t *testing.T) {
	w := openWitness(t)
	f := NewLeaseFile(w.storage.Proc, w)
	path := f.proc.Config.LeaseFile
	err := os.Mkdir(path, 0o700) // a file cannot replace a directory
	f.RecordRun(new(placementv1.Map))
	if err := errors.Join(err, os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	f.Update(new(placementv1.Map), new(workerpool.Pool), false)
	if f.Read().Cluster == "" {
		t.Error("the file is still missing")
	}
}

func acquireWithTTL(ttl time.Duration) *nodev1.Request {
	header := &nodev1.SessionHeader{TtlMs: uint64(ttl.Milliseconds())}
	return &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Header: header}}}
}

func TestLeaseFileDelaysOnlyUncoveredAcquires(t *testing.T) {
	f := &LeaseFile{proc: process.New(process.Config{LeaseFile: "unused"}, nil), wake: make(chan struct{}, 1)}
	fast := &nodev1.Request{Op: &nodev1.Request_Fast{Fast: &nodev1.Fast{}}}
	if _, delayed, _ := f.Observe([]*nodev1.Request{fast}); len(delayed) > 0 || len(f.wake) == 0 {
		t.Errorf("an uncovered fast operation: %d delayed, %d updates started; want 0 and 1", len(delayed), len(f.wake))
	}
	f.covered = time.Now().Add(5 * time.Minute)
	long, short := acquireWithTTL(10*time.Minute), acquireWithTTL(time.Second)
	ready, delayed, _ := f.Observe([]*nodev1.Request{long, fast, short})
	if !slices.Equal(ready, []*nodev1.Request{fast, short}) || !slices.Equal(delayed, []*nodev1.Request{long}) {
		t.Errorf("got %v ready and %v delayed, want only the long TTL delayed", ready, delayed)
	}
	f.demand.endWait()
	if _, delayed, _ := f.Observe([]*nodev1.Request{long}); len(delayed) > 0 {
		t.Error("an acquire is delayed although the wait has ended")
	}

	// The next periodic update can be a whole interval away.
	f.demand, f.covered = leaseDemand{}, leaseEnd(time.Second).Add(LeaseFileInterval*9/10)
	if _, delayed, _ := f.Observe([]*nodev1.Request{short}); len(delayed) == 0 {
		t.Error("an acquire is ready although the file may end before the next update")
	}
}

func TestCrashLoopDoesNotHideCopy(t *testing.T) {
	t.Parallel()
	w := openWitness(t)
	for range 200 {
		if err := w.Begin(); err != nil {
			t.Fatal(err)
		}
	}
	if w.Contains(&nodev1.Position{Run: 2, RunId: 1}) {
		t.Error("the directory contains a run of the original")
	}
}
