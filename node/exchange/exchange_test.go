package exchange

import (
	"slices"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/proto"
)

func holdCheckReply(bytes int) worker.Reply {
	p := &nodev1.HoldCheckResult{Listed: slices.Repeat([]*lockv1.HoldRef{{Name: strings.Repeat("x", 506)}}, bytes/512)}
	return worker.Reply{Response: &nodev1.Response{Id: 7, Result: &nodev1.Response_HoldCheck{HoldCheck: p}}}
}

// drain returns all frames of an outbox.
func drain(o *Outbox) (frames []*nodev1.ExchangeResponse) {
	for more := true; more; {
		b := o.Take(false)
		for f := b.NextFrame(); f != nil; f = b.NextFrame() {
			frames = append(frames, f)
		}
		more = b.More
	}
	return frames
}

// A backlogged outbox rejects listings with a retryable error but still accepts small replies.
func TestBacklogRejectsListings(t *testing.T) {
	o := NewOutbox(nil)
	const part = 1 << 20
	for range 3 * maxBulkBytes / part {
		_ = o.Put([]worker.Reply{holdCheckReply(part)})
	}
	lists, rejected := o.deferred.Len(), 0
	for _, r := range o.queued.replies {
		d := r.Response.Failure.GetDetail()
		if d.GetReason() != reason.ShardOverloaded || d.RetryAfterMs == 0 || r.Response.Id != 7 {
			t.Fatalf("rejected with %v", d)
		}
		rejected++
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
	holder := &lockv1.Holder{Options: &lockv1.HoldOptions{Value: strings.Repeat("x", 1024)}}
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

// A client can request the same seqs with every renewal. A result that kept its epoch without its seqs would report
// lost holds as renewed.
func TestTagResultsBeyondShareAffectAll(t *testing.T) {
	const flood = 1200
	affected := slices.Repeat([]uint64{1 << 62}, 8192)
	o := NewOutbox(nil)
	for i, account := range append(slices.Repeat([]string{"hostile"}, flood), "victim") {
		renewed := &nodev1.Renewed{Number: uint64(i), Tags: []*nodev1.TagResult{{Epoch: 2, Affected: affected}}}
		if err := o.Put([]worker.Reply{{Account: account, Renewed: renewed}}); err != nil {
			t.Fatal(err)
		}
	}
	sent := map[uint64]*nodev1.TagResult{}
	for _, f := range drain(o) {
		for _, r := range f.Renewed {
			sent[r.Number] = r.Tags[0]
		}
	}
	if len(sent) != flood+1 || o.bulk.Used() != 0 {
		t.Fatalf("%d results were sent, and %d bytes remain charged", len(sent), o.bulk.Used())
	}
	for number, complete := range map[uint64]bool{0: true, flood - 1: false, flood: true} {
		if r := sent[number]; (len(r.Affected) == len(affected)) != complete || (r.Epoch != 0) != complete {
			t.Errorf("result %d has %d seqs and epoch %d, want it complete: %v",
				number, len(r.Affected), r.Epoch, complete)
		}
	}
}

func TestLossHintIsSent(t *testing.T) {
	o, hint := NewOutbox(nil), &nodev1.LossHint{SessionId: []byte{1}}
	_ = o.Put([]worker.Reply{{Hint: hint}})
	if frames := drain(o); len(frames) != 1 || !slices.Equal(frames[0].Hints, []*nodev1.LossHint{hint}) {
		t.Errorf("got %v", frames)
	}
}

func TestFrameSizeIsBounded(t *testing.T) {
	o := NewOutbox(nil)
	lost := slices.Repeat([]*lockv1.LostHold{{Name: strings.Repeat("x", 512), Comment: strings.Repeat("x", 512)}}, 1024)
	closed := &nodev1.Response{Result: &nodev1.Response_Close{Close: &nodev1.CloseResult{Lost: lost}}}
	_ = o.Put(slices.Repeat([]worker.Reply{{Response: closed}}, 24))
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
