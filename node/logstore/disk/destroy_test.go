package disk

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/mem"
	"go.etcd.io/raft/v3/raftpb"
)

func uninitialized(replica uint64) logstore.Append {
	return logstore.Append{Shard: 1, Replica: replica, NeedSync: true, HardState: new(logstore.HardState),
		Base: &logstore.Base{ConfState: new(raftpb.ConfState)}}
}

func installSnapshot(replica uint64) logstore.Append {
	return logstore.Append{Shard: 1, Replica: replica, NeedSync: true, ResetLog: true,
		HardState: &logstore.HardState{Term: 6, Commit: 40},
		Base: &logstore.Base{
			Index: 40, Term: 6, Snapshot: "a.snap",
			ConfState: &raftpb.ConfState{Voters: []uint64{1}, Learners: []uint64{replica}},
		}}
}

// lifecycle returns submits that create, initialize and destroy successive replicas of one shard.
func lifecycle() [][]logstore.Append {
	return [][]logstore.Append{
		{uninitialized(7)},
		{{Shard: 1, Replica: 7, HardState: &logstore.HardState{Term: 6}, NeedSync: true}},
		{installSnapshot(7)},
		{
			{
				Shard: 1, Replica: 7, NeedSync: true, Entries: []*raftpb.Entry{
					{Index: new(uint64(41)), Term: new(uint64(6)), Type: raftpb.EntryNormal.Enum()},
				},
			},
		},
		{{Shard: 1, Replica: 7, Destroy: true, NeedSync: true}},
		{uninitialized(9)},
		{installSnapshot(9)},
		{{Shard: 1, Replica: 9, Destroy: true, NeedSync: true}, uninitialized(10)},
	}
}

// TestCrashInALifecycle fails each write and sync of lifecycle in turn and simulates power loss. Submits must
// be atomic and tombstones durable.
func TestCrashInALifecycle(t *testing.T) {
	isDisk := func(op errorfs.Op) bool { return isSync(op) || isWrite(op) }
	for n := int32(1); ; n++ {
		fs, a := vfs.NewCrashableMem(), newAcks()
		var armed atomic.Bool
		fail := nthMatch(n, isDisk)
		s := mustOpen(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if armed.Load() && fail(op) {
				return errorfs.ErrInjected
			}
			return nil
		})), a)
		mustLoad(t, s)
		armed.Store(true)
		sent := 0
		var fatal error
		for _, appends := range lifecycle() {
			s.Submit(appends)
			sent += len(appends)
			if fatal == nil {
				fatal = a.wait(sent)
			}
		}
		acked := a.count()
		after := mustOpen(t, fs.CrashClone(vfs.CrashCloneCfg{}), newAcks())
		got := mustLoad(t, after)
		model, done := mem.New(nil), 0
		for i, all := 0, lifecycle(); done < acked || diffStates(mustLoad(t, model), got) != nil; i++ {
			if i == len(all) {
				t.Fatalf("failure %d: state %v is not a prefix that includes the %d acknowledged appends",
					n, got, acked)
			}
			model.Submit(all[i])
			model.Sync(-1)
			done += len(all[i])
		}
		for id := range uint64(12) {
			if model.Destroyed(1, id) && !after.Destroyed(1, id) {
				t.Errorf("failure %d: destroyed replica %d has no tombstone", n, id)
			}
		}
		mustClose(t, after)
		if fatal == nil && s.Close() == nil {
			if n < 10 {
				t.Fatalf("only %d operations could fail", n-1)
			}
			return
		}
	}
}

// TestTombstoneRejectsAppends checks that an append for a destroyed or lower replica ID fails the store, also
// after a restart.
func TestTombstoneRejectsAppends(t *testing.T) {
	for _, restart := range []bool{false, true} {
		for _, late := range []logstore.Append{
			uninitialized(9), uninitialized(3), installSnapshot(9), {
				Shard: 1, Replica: 9, Destroy: true, NeedSync: true,
			},
		} {
			fs, a := vfs.NewMem(), newAcks()
			s := mustOpen(t, fs, a)
			mustLoad(t, s)
			s.Submit([]logstore.Append{uninitialized(9), {Shard: 1, Replica: 9, Destroy: true, NeedSync: true}})
			if err := a.wait(2); err != nil {
				t.Fatal(err)
			}
			if restart {
				mustClose(t, s)
				a = newAcks()
				s = mustOpen(t, fs, a)
				if got := mustLoad(t, s); len(got) != 0 {
					t.Fatalf("a destroyed replica is still there: %v", got)
				}
			}
			s.Submit([]logstore.Append{late})
			if err := a.wait(3); !errors.Is(err, logstore.ErrInvalid) {
				t.Errorf("restart %v, %+v: %v", restart, late, err)
			}
		}
	}
}

// TestReplaceIsAtomic checks that a full batch never separates a destroy from the creation of its
// replacement.
func TestReplaceIsAtomic(t *testing.T) {
	full := logstore.Append{Shard: 2, Entries: []*raftpb.Entry{{}}}
	// Leave space for exactly one more small append.
	full.Entries[0].Data = make([]byte, maxBatchBytes-appendSize(&full)-appendSize(&logstore.Append{})*3/2)
	next := logstore.Append{Shard: 1, Replica: 9}
	s := &Store{queue: []logstore.Append{full, {Shard: 1, Replica: 3, Destroy: true}, next, full}}
	for len(s.queue) > 0 {
		appends := s.nextBatch()
		if last := appends[len(appends)-1]; last.Destroy {
			t.Fatalf("a batch of %d appends ends with the destruction", len(appends))
		}
	}
}
