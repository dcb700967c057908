package exchange

import (
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/proto"
)

func inventoryReply(bytes int) worker.Reply {
	inv := &lockv1.InventoryEvent{More: true}
	for n := 0; n < bytes; n += 512 {
		inv.Holds = append(inv.Holds, &lockv1.InventoryHold{Seq: uint64(n), Name: strings.Repeat("x", 500)})
	}
	return worker.Reply{Response: &nodev1.Response{Id: 7, Result: &nodev1.Response_Inventory{Inventory: inv}}}
}

// A backlogged outbox rejects listings with a retryable error but still accepts small replies.
func TestBacklogRejectsListings(t *testing.T) {
	o := NewOutbox(nil)
	const part = 1 << 20
	for range 3 * maxBulkBytes / part {
		_ = o.Put([]worker.Reply{inventoryReply(part)})
	}
	lists, rejected := 0, 0
	for _, r := range o.queued.replies {
		switch f := r.Response.Failure; {
		case f == nil:
			lists++
		case f.Detail.Reason == reason.ShardOverloaded && f.Detail.RetryAfterMs > 0 && r.Response.Id == 7:
			rejected++
		default:
			t.Fatalf("rejected with %v", f)
		}
	}
	if lists*part < maxBulkBytes || lists*part > maxBulkBytes+2*part || rejected == 0 {
		t.Errorf("got %d queued and %d rejected listings of 1 MiB, want about %d bytes queued",
			lists, rejected, maxBulkBytes)
	}
	_ = o.Put([]worker.Reply{{Response: &nodev1.Response{Id: 8, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}}})
	if last := o.queued.replies[len(o.queued.replies)-1].Response; last.GetDone() == nil {
		t.Errorf("got %v, want the small reply unchanged", last)
	}
}

// Concurrent Describes of a lock with many values must not get the gateway disconnected.
func TestBacklogRejectsLargeDescriptions(t *testing.T) {
	holder := &lockv1.Holder{Value: strings.Repeat("x", 1024)}
	describe := func(holders int) []worker.Reply {
		d := &lockv1.DescribeResponse{Holders: slices.Repeat([]*lockv1.Holder{holder}, holders)}
		return []worker.Reply{{Response: &nodev1.Response{Result: &nodev1.Response_Describe{Describe: d}}}}
	}
	o := NewOutbox(nil)
	if err := o.Put(append(slices.Repeat(describe(1000), 600), describe(1)...)); err != nil {
		t.Fatal(err)
	}
	if d := o.queued.replies[599].Response.Failure.GetDetail(); d.GetReason() != reason.LimitReached ||
		d.RetryAfterMs == 0 {
		t.Errorf("got %v for the last large description, want a retryable LIMIT_REACHED", d)
	}
	if small := o.queued.replies[600].Response; small.GetDescribe() == nil {
		t.Errorf("got %v, want the small description unchanged", small)
	}
}

func TestFrameSizeIsBounded(t *testing.T) {
	o := NewOutbox(nil)
	_ = o.Put(slices.Repeat([]worker.Reply{inventoryReply(1 << 20)}, 24))
	b, sent := o.Take(false), 0
	for f := b.NextFrame(); f != nil; f = b.NextFrame() {
		sent += len(f.Responses)
		if size := proto.Size(f); size > maxFrameBytes+2<<20 {
			t.Errorf("got a frame of %d bytes, want at most %d plus one reply", size, maxFrameBytes)
		}
	}
	if sent != 24 || o.bytes != 0 {
		t.Errorf("got %d replies sent and %d bytes queued, want 24 and 0", sent, o.bytes)
	}
}

// A partitioned region may lose the meta shard but keeps serving locks, so its nodes must stay ready.
func TestCountsIgnoreLeaderlessMetaShard(t *testing.T) {
	l := Leaders{0: {}, 1: {Leader: 2}, 2: {Leader: 1, Ready: true}}
	if known, led, ready := l.Counts(); known != 2 || led != 2 || ready != 1 {
		t.Errorf("got counts %d, %d, %d, want 2, 2, 1", known, led, ready)
	}
}
