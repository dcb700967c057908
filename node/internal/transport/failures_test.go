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

// A peer that takes no snapshots of many shards: a line a minute, and one when
// it takes them again, while the counters count each.
func TestFailuresAreToldSeldom(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		const shards = 10
		for s := range shard.ID(shards) {
			put(t, a, s+1, 100)
		}
		pair(a, b)
		b.install = func(worker.RaftMessage) error { return errors.New("no room") }
		send := func(s shard.ID) { a.tr.Send([]worker.RaftMessage{snapshotOf(s, b)}) }
		for s := range shard.ID(shards) {
			send(s + 1)
		}
		seen := 0
		again := func(d time.Duration) { // as raft does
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
			t.Errorf("only %d failures", n)
		}
		if n := a.logs.count("snapshots to a peer fail"); n < 5 || n > 6 {
			t.Errorf("%d lines at the sender", n)
		}
		if n := a.logs.count("\n"); n > 20 {
			t.Errorf("%d lines in all at the sender", n)
		}
		if n := b.logs.count("could not be received"); n > 6 {
			t.Errorf("%d lines at the receiver", n)
		}
		b.install = nil
		again(20 * time.Second)
		if n := a.logs.count("snapshots reach a peer again"); n != 1 {
			t.Errorf("%d lines about the end", n)
		}
		if n := a.tr.Stats.SnapshotsSent.Load(); n != shards {
			t.Errorf("%d of %d arrived", n, shards)
		}
	})
}

// Damage on the way here is no failure of this node, and damage of our own file
// is not sent.
func TestDamageIsCountedWhereItIs(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		put(t, a, 1, snapSize)
		pair(a, b)
		a.read = func(r io.ReadCloser) io.ReadCloser { return &spoilt{r, snapSize / 2} }
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(5 * time.Second)
		sent := a.sentSnapshots()
		if len(sent) != 1 || sent[0].Damaged || status.Code(sent[0].Err) != codes.DataLoss || !strings.Contains(sent[0].Err.Error(), "arrived damaged from node 1") ||
			strings.Contains(sent[0].Err.Error(), "log store") {
			t.Fatalf("told %+v", sent)
		}
		if n := b.tr.Stats.SnapshotsDamaged.Load(); n != 1 {
			t.Errorf("%d counted as damaged", n)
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
			t.Fatalf("told %+v", sent)
		}
		if a.tr.Stats.SnapshotBytesSent.Load() != bytes {
			t.Error("the damaged file was sent for all that")
		}
	})
}
