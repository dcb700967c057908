package disk

import (
	"flag"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

var growthRounds = flag.Int("growth-rounds", 24, "how often each shard's log is truncated in TestTruncationForLong")

// TestTruncationForLong: many shards write and truncate many times what the
// store may hold. Its size, its tombstones and its memory don't grow with what
// went through, and what a start has to read is what is live.
func TestTruncationForLong(t *testing.T) {
	const (
		shards  = 100
		between = 128 // entries from one truncation to the next
		keep    = 16
		size    = 300
	)
	synced := make(chan int, 16)
	o := Options{Dir: "data", FS: vfs.NewMem(), MemTableSize: 1 << 20, OnSynced: func(steps []logstore.Append) { synced <- len(steps) }}
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	mustLoad(t, s)
	submit := func(steps []logstore.Append) {
		steps[len(steps)-1].NeedSync = true
		s.Submit(steps)
		for left := len(steps); left > 0; {
			select {
			case n := <-synced:
				left -= n
			case <-s.failure.happened:
				t.Fatal(s.Failed())
			}
		}
	}
	data := make([]byte, size)
	base := func(i uint64) *logstore.Base {
		return &logstore.Base{Index: i, Term: 5, Snapshot: fmt.Sprintf("%d.snap", i), ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}}}
	}
	var first []logstore.Append
	for id := range shard.ID(shards) {
		first = append(first, logstore.Append{Shard: id, Replica: 1, HardState: &logstore.HardState{Term: 5, Commit: 10}, Base: base(10), ResetLog: true})
	}
	submit(first)
	live := uint64(shards * (between + keep) * (size + 40))
	var early uint64
	var heap runtime.MemStats
	memory := func() uint64 {
		// A running compaction holds its inputs and outputs in the in-memory file system.
		poll := time.NewTicker(10 * time.Millisecond)
		defer poll.Stop()
		for m := s.db.Metrics(); m.Flush.NumInProgress+m.Compact.NumInProgress+m.Table.ObsoleteCount > 0; {
			<-poll.C
			m = s.db.Metrics()
		}
		runtime.GC()
		runtime.ReadMemStats(&heap)
		return heap.HeapAlloc
	}
	var before uint64
	last := uint64(10)
	for round := range *growthRounds {
		for range between / 8 { // eight entries of each shard share a sync
			var steps []logstore.Append
			for id := range shard.ID(shards) {
				var es []*raftpb.Entry
				for i := range uint64(8) {
					es = append(es, &raftpb.Entry{Index: new(last + 1 + i), Term: new(uint64(5)), Type: new(raftpb.EntryNormal), Data: data})
				}
				steps = append(steps, logstore.Append{Shard: id, Replica: 1, Entries: es, HardState: &logstore.HardState{Term: 5, Commit: last + 8}})
			}
			submit(steps)
			last += 8
		}
		var steps []logstore.Append
		for id := range shard.ID(shards) {
			steps = append(steps, logstore.Append{Shard: id, Replica: 1, HardState: &logstore.HardState{Term: 5, Commit: last}, Base: base(last), TruncateTo: last - keep})
		}
		submit(steps)
		if round == *growthRounds/4 {
			s.measure()
			early, before = s.Stats().DiskUsage, memory()
		}
	}
	s.measure()
	m, used, after := s.db.Metrics(), s.Stats().DiskUsage, memory()
	written := s.Stats().BytesWritten
	t.Logf("%d MiB were written; %d KiB are live; %d KiB used after a quarter, %d KiB now; %d tombstones; memory %d KiB, then %d KiB",
		written>>20, live>>10, early>>10, used>>10, m.Keys.TombstoneCount, before>>10, after>>10)
	// Ten WALs and flushes may be under way.
	if limit := 3*live + 20<<20; used > limit || used > 2*early+8<<20 {
		t.Errorf("the store takes %d bytes, a quarter of the way %d; want at most %d", used, early, limit)
	}
	if limit := uint64(5 * shards * between); m.Keys.TombstoneCount > limit {
		t.Errorf("%d tombstones are left, want at most %d", m.Keys.TombstoneCount, limit)
	}
	// The disk is in memory here, too.
	if after > before+used+8<<20 {
		t.Errorf("memory grew from %d to %d bytes", before, after)
	}
	mustClose(t, s)
	s, err = Open(o)
	if err != nil {
		t.Fatal(err)
	}
	states := mustLoad(t, s)
	if len(states) != shards {
		t.Fatalf("%d shards came back", len(states))
	}
	for _, st := range states {
		if st.Base.Index != last || len(st.Entries) != keep || st.Entries[0].GetIndex() != last-keep+1 {
			t.Fatalf("shard %d came back from %d with %d entries", st.Shard, st.Base.Index, len(st.Entries))
		}
	}
	mustClose(t, s)
}
