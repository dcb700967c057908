package disk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/mem"
)

// runWithFault submits random appends while injecting errors, simulates power loss, and checks that all
// acknowledged appends survive. It reports whether the store failed.
func runWithFault(t *testing.T, seed uint64, cause error, when func(errorfs.Op) bool) (failed bool) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 7))
	fs, h, a := vfs.NewCrashableMem(), newHistory(rng), newAcks()
	var armed atomic.Bool
	s, err := Open(testOptions(errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if armed.Load() && when(op) {
			return cause
		}
		return nil
	})), a))
	if err != nil {
		t.Fatal(err)
	}
	mustLoad(t, s)
	armed.Store(true)
	var submits [][]logstore.Append
	appends := 0
	for range 60 {
		batch := h.submit()
		batch[len(batch)-1].NeedSync = true
		submits = append(submits, batch)
		s.Submit(batch)
		appends += len(batch)
		if rng.IntN(3) == 0 && a.wait(appends) != nil {
			break
		}
	}
	fatal := a.wait(appends)
	for range 5 { // Submit must also be safe after a failure
		submits = append(submits, h.submit())
		s.Submit(submits[len(submits)-1])
	}
	closed := s.Close()
	if (fatal != nil) != (closed != nil) && fatal != nil {
		t.Fatalf("OnFatal got %v, but Close returned %v", fatal, closed)
	}
	if fatal == nil && closed == nil {
		return false
	}
	a.mu.Lock()
	if len(a.fatal) > 1 || a.afterFatal > 0 {
		t.Fatalf("OnFatal %d times, %d reports after it", len(a.fatal), a.afterFatal)
	}
	acked := len(a.appends)
	a.mu.Unlock()
	failure := fatal
	if failure == nil {
		failure = closed
	}
	if !errors.Is(failure, cause) {
		t.Fatalf("got %v, want an error that wraps %v", failure, cause)
	}
	if errors.Is(cause, syscall.ENOSPC) &&
		(!errors.Is(failure, ErrNoSpace) || !strings.Contains(failure.Error(), "free some space")) {
		t.Fatalf("a full disk is reported as %v", failure)
	}

	// Simulate power loss and reopen without faults.
	s2, err := Open(testOptions(fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng}),
		newAcks()))
	if err != nil {
		t.Fatal(err)
	}
	after := mustLoad(t, s2)
	mustClose(t, s2)
	model, n := mem.New(nil), 0
	for i := 0; ; i++ {
		if n >= acked && diffStates(mustLoad(t, model), after) == nil {
			return true
		}
		if i == len(submits) {
			t.Fatalf("seed %d: recovered state is not a prefix that includes the %d acknowledged appends", seed, acked)
		}
		model.Submit(submits[i])
		model.Sync(-1)
		n += len(submits[i])
	}
}

// nthMatch returns a predicate that is true only for the n-th operation that pred accepts.
func nthMatch(n int32, pred func(errorfs.Op) bool) func(errorfs.Op) bool {
	var left atomic.Int32
	left.Store(n)
	return func(op errorfs.Op) bool { return pred(op) && left.Add(-1) == 0 }
}

func isSync(op errorfs.Op) bool {
	return (op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncTo) &&
		strings.HasSuffix(op.Path, ".log")
}

func isWrite(op errorfs.Op) bool {
	return op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpRemove && op.Kind != errorfs.OpFileClose
}

// TestSyncFailsOnce checks that one failed fsync is fatal, even though a retry would succeed.
func TestSyncFailsOnce(t *testing.T) {
	for n := range int32(12) {
		if !runWithFault(t, uint64(n), errorfs.ErrInjected, nthMatch(n+1, isSync)) {
			t.Fatalf("store survived the failure of sync %d", n+1)
		}
	}
}

// TestEveryOperationFails injects a single error at each write operation in turn.
func TestEveryOperationFails(t *testing.T) {
	failed := 0
	for n := range int32(80) {
		if runWithFault(t, uint64(n), errorfs.ErrInjected, nthMatch(n+1, isWrite)) {
			failed++
		}
	}
	if failed < 40 {
		t.Fatalf("only %d of 80 failures were noticed", failed)
	}
}

// TestDiskFull returns ENOSPC from every write after the n-th.
func TestDiskFull(t *testing.T) {
	for n := range int32(20) {
		var count atomic.Int32
		if !runWithFault(t, uint64(n), syscall.ENOSPC, func(op errorfs.Op) bool {
			return (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpCreate) && count.Add(1) > n
		}) {
			t.Fatal("store survived a full disk")
		}
	}
}

// TestOpenFails injects an error at each write of Open, which must not panic, hang or call OnFatal.
func TestOpenFails(t *testing.T) {
	for _, existing := range []bool{false, true} {
		failed := 0
		for n := int32(1); ; n++ {
			fs := vfs.NewMem()
			if existing {
				s := mustOpen(t, fs, newAcks())
				mustLoad(t, s)
				s.Submit(newHistory(rand.New(rand.NewPCG(1, 1))).submit())
				mustClose(t, s)
			}
			var hit atomic.Bool
			fail := nthMatch(n, isWrite)
			a := newAcks()
			s, err := Open(testOptions(errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if fail(op) {
					hit.Store(true)
					return errorfs.ErrInjected
				}
				return nil
			})), a))
			if err == nil {
				_ = s.Close()
				if !hit.Load() {
					break
				}
				continue
			}
			failed++
			if len(a.fatal) > 0 {
				t.Fatalf("operation %d: OnFatal from within Open", n)
			}
			if !errors.Is(err, errorfs.ErrInjected) && !strings.Contains(err.Error(), errorfs.ErrInjected.Error()) {
				t.Fatalf("operation %d: %v", n, err)
			}
		}
		if failed < 10 {
			t.Fatalf("only %d operations of Open failed", failed)
		}
	}
}

func TestOpenRejects(t *testing.T) {
	dir := t.TempDir()
	o := Options{Dir: filepath.Join(dir, "a"), MemTableSize: 256 << 10}
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(o); !errors.Is(err, ErrInUse) {
		t.Errorf("second Open: %v, want ErrInUse", err)
	}
	if _, ok := s.Identity(); ok {
		t.Error("a new directory has an identity")
	}
	id := Identity{ClusterID: "c1", NodeID: 3}
	for range 2 {
		if err := s.PutIdentity(id); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.PutMeta("map", []byte("m")); err != nil {
		t.Fatal(err)
	}
	largest := bytes.Repeat([]byte("m"), 8<<20) // the map of 65,536 shards on 4,096 nodes
	if err := s.PutMeta("largest", largest); err != nil {
		t.Fatal(err)
	}
	mustClose(t, s)
	if s, err = Open(o); err != nil {
		t.Fatal(err)
	}
	if got, ok := s.Identity(); !ok || got.ClusterID != "c1" || got.NodeID != 3 {
		t.Errorf("identity %+v", got)
	}
	if m, err := s.Meta("map"); err != nil || string(m) != "m" {
		t.Errorf("meta %q, %v", m, err)
	}
	if m, err := s.Meta("largest"); err != nil || !bytes.Equal(m, largest) {
		t.Errorf("meta of %d bytes, %v", len(m), err)
	}
	if m, err := s.Meta("other"); err != nil || m != nil {
		t.Errorf("meta %q, %v", m, err)
	}
	for _, c := range []struct {
		id   Identity
		want string
	}{
		{Identity{ClusterID: "c2", NodeID: 3}, "cluster c1, want c2"}, {
			Identity{ClusterID: "c1", NodeID: 4}, "node 3, want 4",
		},
	} {
		if err := s.PutIdentity(c.id); !errors.Is(err, ErrForeign) || !strings.Contains(err.Error(), c.want) ||
			!strings.Contains(err.Error(), o.Dir) {
			t.Errorf("got %v, want ErrForeign, %q and the directory", err, c.want)
		}
	}
	// Simulate a store written by a newer version.
	if err := s.set(keyFormat, appendNumber(nil, Format+1)); err != nil {
		t.Fatal(err)
	}
	mustClose(t, s)
	if _, err := Open(o); !errors.Is(err, ErrNewer) ||
		!strings.Contains(err.Error(), "run that version or a newer one") {
		t.Errorf("newer format: %v, want ErrNewer", err)
	}
	if _, err := Open(Options{}); err == nil {
		t.Error("opened without a directory")
	}
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Options{Dir: file}); err == nil || !strings.Contains(err.Error(), file) {
		t.Errorf("a file as directory: %v", err)
	}
	for _, cause := range []error{syscall.EACCES, syscall.EROFS} {
		ro := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if isWrite(op) {
				return &os.PathError{Op: "open", Path: op.Path, Err: cause}
			}
			return nil
		}))
		if _, err := Open(testOptions(ro, newAcks())); !errors.Is(err, ErrNotWritable) {
			t.Errorf("%v, want ErrNotWritable", err)
		}
	}
}

// TestInvalidAppend checks that an invalid append, or a Submit before Load, fails the store.
func TestInvalidAppend(t *testing.T) {
	fs, a := vfs.NewMem(), newAcks()
	s := mustOpen(t, fs, a)
	mustLoad(t, s)
	h := newHistory(rand.New(rand.NewPCG(4, 4)))
	good := h.nextAppend(1)
	good.NeedSync = true
	s.Submit([]logstore.Append{good})
	if err := a.wait(1); err != nil {
		t.Fatal(err)
	}
	s.Submit([]logstore.Append{
		{Shard: 1, Replica: good.Replica, HardState: &logstore.HardState{Term: 9, Commit: 99}, NeedSync: true},
	})
	if err := a.wait(2); !errors.Is(err, logstore.ErrInvalid) {
		t.Fatalf("%v, want ErrInvalid", err)
	}
	if err := s.Close(); !errors.Is(err, logstore.ErrInvalid) {
		t.Fatalf("Close: %v, want ErrInvalid", err)
	}
	s, err := Open(testOptions(vfs.NewMem(), a))
	if err != nil {
		t.Fatal(err)
	}
	s.Submit([]logstore.Append{good}) // before Load
	if !errors.Is(s.Failed(), logstore.ErrInvalid) {
		t.Fatalf("%v, want ErrInvalid", s.Failed())
	}
}

func TestSpace(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, fs, newAcks())
	defer mustClose(t, s)
	if s.LowOnSpace() {
		t.Error("LowOnSpace = true with unknown free space")
	}
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: defaultLowSpace - 1, TotalBytes: 1 << 40})
	s.refreshUsage()
	if free, err := s.DiskFree(); err != nil || free != defaultLowSpace-1 || !s.LowOnSpace() {
		t.Errorf("free %d, %v, low %v", free, err, s.LowOnSpace())
	}
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: defaultLowSpace, TotalBytes: 1 << 40})
	s.refreshUsage()
	if s.LowOnSpace() {
		t.Error("LowOnSpace = true at the threshold")
	}
}
