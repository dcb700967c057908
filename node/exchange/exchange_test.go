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
	const allowed = maxBulkBytes * 4 / 5
	if lists*part < allowed-2*part || lists*part > allowed+2*part || rejected == 0 {
		t.Errorf("got %d queued and %d rejected listings of 1 MiB, want about %d bytes queued",
			lists, rejected, allowed)
	}
	_ = o.Put([]worker.Reply{{Response: &nodev1.Response{Id: 8, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}}})
	if last := o.queued.replies[len(o.queued.replies)-1].Response; last.GetDone() == nil {
		t.Errorf("got %v, want the small reply unchanged", last)
	}
}

// One account's large results must not get the gateway disconnected, nor delay or displace other replies.
func TestLargeResultsAffectOnlyTheirAccount(t *testing.T) {
	holder := &lockv1.Holder{Value: strings.Repeat("x", 1024)}
	describe := func(account string, holders int) []worker.Reply {
		d := &lockv1.DescribeResponse{Name: account, Holders: slices.Repeat([]*lockv1.Holder{holder}, holders)}
		return []worker.Reply{{Account: account,
			Response: &nodev1.Response{Result: &nodev1.Response_Describe{Describe: d}}}}
	}
	o := NewOutbox(nil)
	flood := slices.Repeat(describe("hostile", 1000), 600)
	if err := o.Put(slices.Concat(flood, describe("large", 1000), describe("small", 1))); err != nil {
		t.Fatal(err)
	}
	if s := o.Sample(); s.Account != "hostile" || !s.Full() {
		t.Errorf("got the sample %+v", s)
	}
	var sent []string
	for more := true; more; {
		b := o.Take(false)
		more = b.More
		for _, r := range b.replies {
			if d := r.Response.Failure.GetDetail(); d == nil {
				sent = append(sent, r.Response.GetDescribe().Name)
			} else if r.Account != "hostile" || d.Reason != reason.LimitReached || d.RetryAfterMs == 0 {
				t.Fatalf("%s got %v", r.Account, d)
			}
		}
	}
	if len(sent) > 70 || !slices.Equal(sent[:3], []string{"small", "hostile", "large"}) || o.bulk.Used() != 0 {
		t.Errorf("sent %q, and %d bytes remain charged", sent, o.bulk.Used())
	}
}

// A client can request the same events with every renewal. They must not exceed the gateway's limit on a frame.
func TestLargeAcksAffectOnlyTheirAccount(t *testing.T) {
	event := &lockv1.EpochEvent{Kind: &lockv1.EpochEvent_Lost{Lost: &lockv1.LostHold{Name: strings.Repeat("x", 512)}}}
	o := NewOutbox(nil)
	for _, account := range append(slices.Repeat([]string{"hostile"}, 1200), "victim") {
		acks := []*lockv1.RenewAck{{Events: slices.Repeat([]*lockv1.EpochEvent{event}, 128)}}
		if err := o.Put([]worker.Reply{{Account: account, Renewed: &nodev1.Renewed{Acks: acks}}}); err != nil {
			t.Fatal(err)
		}
	}
	var sent []*nodev1.Renewed
	b := o.Take(false)
	for f := b.NextFrame(); f != nil; f = b.NextFrame() {
		if sent = append(sent, f.Renewed...); proto.Size(f) > 2*maxFrameBytes {
			t.Fatalf("got a frame of %d bytes", proto.Size(f))
		}
	}
	if ack := sent[1199].Acks[0]; !ack.EventsDropped || len(ack.Events) > 0 {
		t.Error("an ack beyond the account's share has its events")
	}
	if ack := sent[1200].Acks[0]; ack.EventsDropped || len(ack.Events) != 128 || o.bulk.Used() != 0 {
		t.Errorf("the other account got %d events, and %d bytes remain charged", len(ack.Events), o.bulk.Used())
	}
}

// A result that kept its epoch without its seqs would report lost holds as renewed.
func TestTagResultsBeyondShareAffectAll(t *testing.T) {
	const replies = 1200
	affected := slices.Repeat([]uint64{1 << 62}, 8192)
	o := NewOutbox(nil)
	for range replies {
		renewed := &nodev1.Renewed{Unchanged: []byte{2}, Tags: []*nodev1.TagResult{{Epoch: 2, Affected: affected}}}
		if err := o.Put([]worker.Reply{{Account: "hostile", Renewed: renewed}}); err != nil {
			t.Fatal(err)
		}
	}
	var sent []*nodev1.Renewed
	b := o.Take(false)
	for f := b.NextFrame(); f != nil; f = b.NextFrame() {
		sent = append(sent, f.Renewed...)
	}
	first, last := sent[0].Tags[0], sent[replies-1].Tags[0]
	if len(first.Affected) != len(affected) || len(last.Affected) > 0 || last.Epoch != 0 {
		t.Errorf("got %d seqs in the first result and %d in the last, whose epoch is %d",
			len(first.Affected), len(last.Affected), last.Epoch)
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
