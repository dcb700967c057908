package transport

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Persistent snapshot failures are all counted but logged only once a minute, plus once on recovery.
func TestSnapshotFailureLogIsRateLimited(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		const shards = 10
		for s := range shard.ID(shards) {
			put(t, a, s+1, 100)
		}
		pair(a, b)
		b.install = func(worker.RaftMessage) error { return errors.New("disk full") }
		send := func(s shard.ID) { a.tr.Send([]worker.RaftMessage{snapshotOf(s, b)}) }
		for s := range shard.ID(shards) {
			send(s + 1)
		}
		seen := 0
		again := func(d time.Duration) { // retries like Raft
			for end := time.Now().Add(d); time.Now().Before(end); settle(time.Second) {
				for _, x := range a.sentSnapshots()[seen:] {
					seen++
					if x.Err != nil {
						send(x.Shard)
					}
				}
			}
		}
		again(5*time.Minute + 30*time.Second)
		if n := a.tr.Stats.SnapshotsFailed.Load(); n < 300 {
			t.Errorf("got %d failures, want at least 300", n)
		}
		if n := a.logs.count("failed to send snapshots"); n < 5 || n > 6 {
			t.Errorf("sender logged %d failures, want 5 or 6", n)
		}
		if n := a.logs.count("\n"); n > 20 {
			t.Errorf("sender logged %d lines, want at most 20", n)
		}
		if n := b.logs.count("failed to receive"); n > 6 {
			t.Errorf("receiver logged %d failures, want at most 6", n)
		}
		b.install = nil
		again(20 * time.Second)
		if n := a.logs.count("snapshot transfers to peer recovered"); n != 1 {
			t.Errorf("sender logged %d recoveries, want 1", n)
		}
		if n := a.tr.Stats.SnapshotsSent.Load(); n != shards {
			t.Errorf("%d of %d arrived", n, shards)
		}
	})
}

// Corruption in transit does not mark the sender's file as damaged, and a damaged file is not sent.
func TestCorruptionIsAttributed(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		put(t, a, 1, snapSize)
		pair(a, b)
		a.read = func(r io.ReadCloser) io.ReadCloser { return &corruptingReader{r, snapSize / 2} }
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(5 * time.Second)
		sent := a.sentSnapshots()
		if len(sent) != 1 || sent[0].Damaged || status.Code(sent[0].Err) != codes.DataLoss ||
			!strings.Contains(sent[0].Err.Error(), "arrived damaged from node 1") ||
			strings.Contains(sent[0].Err.Error(), "log store") {
			t.Fatalf("got results %+v, want one DataLoss error without Damaged", sent)
		}
		if n := b.tr.Stats.SnapshotsDamaged.Load(); n != 1 {
			t.Errorf("SnapshotsDamaged = %d, want 1", n)
		}
		a.read = nil
		f, err := a.fs.OpenReadWrite("snapshots/"+fileName(1), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.WriteAt([]byte("xyz"), 1000); err != nil || f.Close() != nil {
			t.Fatal(err)
		}
		bytes := a.tr.Stats.SnapshotBytesSent.Load()
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(5 * time.Second)
		if sent = a.sentSnapshots(); len(sent) != 2 || !sent[1].Damaged {
			t.Fatalf("got results %+v, want the second to be Damaged", sent)
		}
		if a.tr.Stats.SnapshotBytesSent.Load() != bytes {
			t.Error("the damaged file was sent")
		}
	})
}
