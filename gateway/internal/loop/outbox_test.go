package loop

import (
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const testBacklogBytes = 64 << 20

func newOutbox(pool *backlogPool) *outbox {
	if pool == nil {
		pool = &backlogPool{Pool: share.Pool[string]{Capacity: testBacklogBytes}}
	}
	o := new(outbox)
	o.init(pool, "c")
	return o
}

func largeReply(bytes int) core.Reply {
	return core.Reply{Call: new(core.Call), Response: &lockv1.DescribeResponse{Version: strings.Repeat("v", bytes)}}
}

// A hint needs no reply to carry it, and the end of a stream needs no frame.
func TestHintAndEnd(t *testing.T) {
	o := newOutbox(nil)
	o.put(&core.StreamSend{Renew: []string{"session"}})
	o.put(&core.StreamSend{})
	if f, end, _ := o.take(); len(f.Renew) != 1 || end != nil || o.bytes != 0 {
		t.Errorf("after a hint: got the frame %v, the end %v, and %d bytes remain", f, end, o.bytes)
	}
	o.put(&core.StreamSend{End: true})
	if queued, _ := o.put(&core.StreamSend{Replies: []core.Reply{largeReply(1)}}); queued {
		t.Error("a reply can postpone the end")
	}
	if f, end, _ := o.take(); len(f.Replies)+len(f.Renew) > 0 || end == nil {
		t.Errorf("after the end: got the frame %v and the end %v", f, end)
	}
}

func TestRenewalOvertakesBoundedFrames(t *testing.T) {
	o := newOutbox(nil)
	renewal := core.Reply{Call: &core.Call{Request: new(lockv1.KeepAliveRequest)}}
	replies := append(slices.Repeat([]core.Reply{largeReply(maxFrameBytes / 2)}, 5), renewal)
	o.put(&core.StreamSend{Replies: replies, End: true})
	if replies[5].Call != nil {
		t.Error("the queue of the other replies retains the renewal")
	}
	for i, want := range []int{1, 2, 2, 1} {
		f, end, _ := o.take()
		if len(f.Replies) != want || f.Replies[0].Call.IsRenewal() != (i == 0) || (end != nil) != (i == 3) {
			t.Fatalf("frame %d has %d replies and the end %v, want %d replies", i, len(f.Replies), end, want)
		}
	}
	if o.bytes != 0 || o.pool.Used() != 0 {
		t.Errorf("%d bytes remain, and %d are charged", o.bytes, o.pool.Used())
	}
}

// A backlog is bounded whether its memory is in many replies, in large responses or in the requests that they retain.
func TestBacklogIsBounded(t *testing.T) {
	for _, tc := range []struct {
		reply core.Reply
		bytes int
	}{
		{core.Reply{Call: new(core.Call), Response: new(lockv1.ReleaseResponse)}, smallReplyBytes},
		{largeReply(1 << 20), 1 << 20},
		{core.Reply{Call: new(core.Call), Failure: &lockv1.Failure{Message: strings.Repeat("x", 1<<20)}}, 1 << 20},
		{core.Reply{Call: &core.Call{Bytes: 1 << 20}, Response: new(lockv1.AcquireResponse)}, 1 << 20},
	} {
		o, want, n := newOutbox(nil), testBacklogBytes*4/5/tc.bytes, 0
		for fits := true; fits && n < 2*want; n++ {
			_, fits = o.put(&core.StreamSend{Replies: []core.Reply{tc.reply}})
		}
		if n < want/2 || n > want*11/10 {
			t.Errorf("%T: the outbox took %d replies, want about %d", tc.reply.Response, n, want)
		}
	}
}

// The backlogs of one account's streams are bounded together, and leave room for those of other accounts.
func TestBacklogsAreShared(t *testing.T) {
	pool, reply := newOutbox(nil).pool, largeReply(1<<20)
	var outboxes []*outbox
	queue := func(account string) bool {
		o := newOutbox(pool)
		outboxes = append(outboxes, o)
		_, fits := o.put(&core.StreamSend{Account: account, Replies: []core.Reply{reply}})
		return fits
	}
	for queue("greedy") {
		if len(outboxes) > testBacklogBytes>>20 {
			t.Fatal("every backlog fits")
		}
	}
	if !queue("modest") {
		t.Error("another account's backlog does not fit")
	}
	outboxes[0].take()
	for _, o := range outboxes[1:] {
		o.close()
	}
	if pool.Used() != 0 {
		t.Errorf("%d bytes remain charged", pool.Used())
	}
}
