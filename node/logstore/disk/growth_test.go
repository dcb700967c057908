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

var growthRounds = flag.Int("growth-rounds", 24, "truncations per shard in TestTruncationBoundsGrowth")

// TestTruncationBoundsGrowth checks that disk usage, tombstones and memory depend on the live log size, not
// on the total written.
func TestTruncationBoundsGrowth(t *testing.T) {
	const (
		shards  = 100
		between = 128 // entries from one truncation to the next
		keep    = 16
		size    = 300
	)
	synced := make(chan int, 16)
	o := Options{Dir: "data", FS: vfs.NewMem(), MemTableSize: 1 << 20, OnSynced: func(appends []logstore.Append) {
		synced <- len(appends)
	}}
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	mustLoad(t, s)
	submit := func(appends []logstore.Append) {
		appends[len(appends)-1].NeedSync = true
		s.Submit(appends)
		for left := len(appends); left > 0; {
			select {
			case n := <-synced:
				left -= n
			case <-s.failure.done:
				t.Fatal(s.Failed())
			}
		}
	}
	data := make([]byte, size)
	base := func(i uint64) *logstore.Base {
		return &logstore.Base{
			Index: i, Term: 5, Snapshot: fmt.Sprintf("%d.snap", i),
			ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}},
		}
	}
	var first []logstore.Append
	for id := range shard.ID(shards) {
		first = append(first, logstore.Append{
			Shard: id, Replica: 1, HardState: &logstore.HardState{Term: 5, Commit: 10}, Base: base(10), ResetLog: true,
		})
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
			var appends []logstore.Append
			for id := range shard.ID(shards) {
				var es []*raftpb.Entry
				for i := range uint64(8) {
					es = append(es, &raftpb.Entry{
						Index: new(last + 1 + i), Term: new(uint64(5)), Type: new(raftpb.EntryNormal), Data: data,
					})
				}
				appends = append(appends, logstore.Append{
					Shard: id, Replica: 1, Entries: es, HardState: &logstore.HardState{Term: 5, Commit: last + 8},
				})
			}
			submit(appends)
			last += 8
		}
		var appends []logstore.Append
		for id := range shard.ID(shards) {
			appends = append(appends, logstore.Append{
				Shard: id, Replica: 1, HardState: &logstore.HardState{Term: 5, Commit: last}, Base: base(last),
				TruncateTo: last - keep,
			})
		}
		submit(appends)
		if round == *growthRounds/4 {
			s.refreshUsage()
			early, before = s.Stats().DiskUsage, memory()
		}
	}
	s.refreshUsage()
	m, used, after := s.db.Metrics(), s.Stats().DiskUsage, memory()
	written := (last - 10) * shards * size
	t.Logf("%d MiB were written; %d KiB are live; %d KiB used after a quarter, %d KiB now; %d tombstones; memory %d "+
		"KiB, then %d KiB",
		written>>20, live>>10, early>>10, used>>10, m.Keys.TombstoneCount, before>>10, after>>10)
	// Allow for ten WALs and flushes in progress.
	if limit := 3*live + 20<<20; used > limit || used > 2*early+8<<20 {
		t.Errorf("store uses %d bytes (%d after a quarter of the run), want at most %d", used, early, limit)
	}
	if limit := uint64(5 * shards * between); m.Keys.TombstoneCount > limit {
		t.Errorf("%d tombstones are left, want at most %d", m.Keys.TombstoneCount, limit)
	}
	// The heap includes the in-memory file system.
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
		t.Fatalf("loaded only %d shards", len(states))
	}
	for _, st := range states {
		if st.Base.Index != last || len(st.Entries) != keep || st.Entries[0].GetIndex() != last-keep+1 {
			t.Fatalf("shard %d loaded with unexpected base %d or entry count %d",
				st.Shard, st.Base.Index, len(st.Entries))
		}
	}
	mustClose(t, s)
}
