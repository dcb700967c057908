package gateway

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

const testBacklogBytes = 64 << 20

func newBacklogPool() *backlogPool {
	return &backlogPool{Pool: share.Pool[string]{Capacity: testBacklogBytes}}
}

func largeReply(bytes int) *lockv1.Reply {
	holds := slices.Repeat([]*lockv1.HoldStatus{{Name: strings.Repeat("x", 505)}}, bytes/512)
	return &lockv1.Reply{Result: &lockv1.Reply_KeepAlive{KeepAlive: &lockv1.KeepAliveResponse{Holds: holds}}}
}

// A hint needs no reply to carry it, and the end of a stream needs no frame.
func TestHintAndEnd(t *testing.T) {
	o := newClientOutbox(newBacklogPool())
	o.put(&core.StreamSend{Renew: true})
	o.put(&core.StreamSend{})
	if f, end, _ := o.take(); !f.GetRenew() || end {
		t.Errorf("after a hint: got the frame %v, and end is %t", f, end)
	}
	o.put(&core.StreamSend{End: true})
	if f, end, _ := o.take(); f != nil || !end {
		t.Errorf("after the end: got the frame %v, and end is %t", f, end)
	}
}

// The gateway stops reading from a client with a large backlog until the backlog drains or the stream closes.
func TestClientBackpressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newClientOutbox(newBacklogPool())
		put := func(bytes int) {
			o.put(&core.StreamSend{Stream: 1, Replies: []*lockv1.Reply{largeReply(bytes)}})
		}
		reads := 0
		reader := func() { o.waitForSpace(); reads++ }
		put(pauseStreamBytes / 2)
		reader()
		for range 4 {
			put(pauseStreamBytes / 2)
		}
		go reader()
		synctest.Wait()
		if reads != 1 {
			t.Fatal("the reader was not blocked by the backlog")
		}
		frames := 0
		for f, _, _ := o.take(); f != nil; f, _, _ = o.take() {
			frames++
			if size := proto.Size(f); size > pauseStreamBytes {
				t.Errorf("a frame has %d bytes", size)
			}
		}
		synctest.Wait()
		if reads != 2 || o.bytes != 0 || frames != 5 {
			t.Fatalf("after draining: got %d frames, %d reads, %d bytes; want 5, 2, 0", frames, reads, o.bytes)
		}
		for range 4 {
			put(pauseStreamBytes / 2)
		}
		go reader()
		synctest.Wait()
		o.close()
		synctest.Wait()
		if reads != 3 {
			t.Fatal("the reader is still blocked after close")
		}
	})
}

// A client's backlog is bounded in both replies and bytes.
func TestSlowReaderIsDisconnected(t *testing.T) {
	for _, c := range []struct {
		name  string
		reply *lockv1.Reply
		each  int
		want  int
	}{
		{"replies", &lockv1.Reply{Result: &lockv1.Reply_Release{}}, 1024, maxStreamBacklog / 1024},
		{"bytes", largeReply(1 << 20), 1, testBacklogBytes * 4 / 5 >> 20},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := newClientOutbox(newBacklogPool())
			disconnected := false
			o.disconnect = func() { disconnected = true }
			for n := 0; ; n++ {
				s := &core.StreamSend{Stream: 1}
				for range c.each {
					s.Replies = append(s.Replies, c.reply)
				}
				o.put(s)
				if disconnected {
					if n < c.want/2 || n > c.want+1 {
						t.Errorf("disconnected after %d frames, want about %d", n, c.want)
					}
					return
				}
				if n > 2*c.want {
					t.Fatal("the client was not disconnected")
				}
			}
		})
	}
}

// The backlogs of one account's streams are bounded together, and leave room for those of other accounts.
func TestBacklogsAreShared(t *testing.T) {
	pool, reply := newBacklogPool(), largeReply(1<<20)
	var outboxes []*clientOutbox
	queue := func(account string) bool {
		o := newClientOutbox(pool)
		connected := true
		o.disconnect = func() { connected = false }
		outboxes = append(outboxes, o)
		o.put(&core.StreamSend{Account: account, Replies: []*lockv1.Reply{reply}})
		return connected
	}
	for queue("greedy") {
		if len(outboxes) > testBacklogBytes>>20 {
			t.Fatal("no stream was disconnected")
		}
	}
	if f, _, _ := outboxes[len(outboxes)-1].take(); f != nil {
		t.Error("a disconnected stream keeps its backlog")
	}
	if !queue("modest") {
		t.Error("another account's stream was disconnected")
	}
	outboxes[0].take()
	for _, o := range outboxes[1:] {
		o.close()
	}
	if pool.Used() != 0 {
		t.Errorf("%d bytes remain charged", pool.Used())
	}
}

func TestNodeOutboxIsBoundedByBytes(t *testing.T) {
	const offered = 100_000
	request := &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: strings.Repeat("x", 512)}}}
	renewal := &nodev1.Renew{SessionId: make([]byte, 32<<10)}
	o := newNodeOutbox()
	rejected := o.put(&core.NodeSend{
		Requests: slices.Repeat([]*nodev1.Request{request}, offered),
		Renew:    slices.Repeat([]*nodev1.Renew{renewal}, 2000),
	}, nil)
	if len(o.put(&core.NodeSend{Requests: []*nodev1.Request{{Account: "other"}}}, nil)) > 0 {
		t.Error("another account's request was rejected")
	}
	sent, bytes := -1, 0
	for f := o.take(); f != nil; f = o.take() {
		size := proto.Size(f)
		if size > 3*maxFrameBytes {
			t.Fatalf("frame of %d bytes", size)
		}
		sent, bytes = sent+len(f.Requests), bytes+size
	}
	if sent == 0 || sent+len(rejected) != offered || bytes > 2*maxNodeQueueBytes {
		t.Errorf("%d requests sent and %d rejected of %d; %d bytes queued", sent, len(rejected), offered, bytes)
	}
}
