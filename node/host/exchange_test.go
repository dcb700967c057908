package host

import (
	"context"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

func inventoryReply(bytes int) worker.Reply {
	inv := &lockv1.InventoryEvent{More: true}
	for n := 0; n < bytes; n += 512 {
		inv.Holds = append(inv.Holds, &lockv1.InventoryHold{Seq: uint64(n), Name: strings.Repeat("x", 500)})
	}
	return worker.Reply{Response: &nodev1.Response{Id: 7, Result: &nodev1.Response_Inventory{Inventory: inv}}}
}

// TestListsWaitForReaders: lists that a gateway does not read are rejected, to
// be asked for again, before they fill this node's memory; answers to
// everything else go on.
func TestListsWaitForReaders(t *testing.T) {
	t.Parallel()
	s := &stream{wake: make(chan struct{}, 1), locates: map[uint64]*locate{}, cancel: func(error) { t.Error("the gateway was disconnected") }}
	const part = 1 << 20
	for range 3 * bulkBytes / part {
		s.put([]worker.Reply{inventoryReply(part)})
	}
	lists, rejected := 0, 0
	for _, r := range s.replies {
		switch f := r.Response.Failure; {
		case f == nil:
			lists++
		case f.Detail.Reason == reason.ShardOverloaded && f.Detail.RetryAfterMs > 0 && r.Response.Id == 7:
			rejected++
		default:
			t.Fatalf("rejected with %v", f)
		}
	}
	if lists*part < bulkBytes || lists*part > bulkBytes+2*part || rejected == 0 {
		t.Errorf("%d lists of 1 MiB wait, %d were rejected; the bound is %d bytes", lists, rejected, bulkBytes)
	}
	s.put([]worker.Reply{{Response: &nodev1.Response{Id: 8, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}}})
	if last := s.replies[len(s.replies)-1].Response; last.GetDone() == nil {
		t.Errorf("a small answer became %v", last)
	}
}

// frames is a gateway that reads a few frames.
type frames struct {
	grpc.BidiStreamingServer[nodev1.ExchangeRequest, nodev1.ExchangeResponse]
	sent   []*nodev1.ExchangeResponse
	enough func(n int) bool
}

func (f *frames) Send(r *nodev1.ExchangeResponse) error {
	f.sent = append(f.sent, r)
	if f.enough(len(f.sent)) {
		return context.Canceled
	}
	return nil
}

// TestFramesHaveABound: what waits goes out in frames that a gateway takes.
func TestFramesHaveABound(t *testing.T) {
	s := &stream{wake: make(chan struct{}, 1), locates: map[uint64]*locate{}}
	total := 0
	var rs []worker.Reply
	for range 24 {
		rs = append(rs, inventoryReply(1<<20))
	}
	s.put(rs)
	n := &Node{ctx: t.Context(), now: bootTime}
	f := &frames{}
	f.enough = func(int) bool {
		total += len(f.sent[len(f.sent)-1].Responses)
		return total == len(rs)
	}
	_ = n.writeExchange(t.Context(), f, s)
	if total != len(rs) {
		t.Fatalf("%d of %d answers were sent", total, len(rs))
	}
	for _, r := range f.sent {
		if size := proto.Size(r); size > frameBytes+2<<20 {
			t.Errorf("a frame has %d bytes, the bound is %d and one answer", size, frameBytes)
		}
	}
	if s.bytes != 0 {
		t.Errorf("%d bytes are counted when nothing waits", s.bytes)
	}
}

// pinger is a gateway that sends one ping.
type pinger struct {
	frames
	pings int
}

func (p *pinger) Recv() (*nodev1.ExchangeRequest, error) {
	if p.pings++; p.pings > 1 {
		return nil, context.Canceled
	}
	return &nodev1.ExchangeRequest{Ping: 9}, nil
}

// TestPongGoesAhead: a ping is answered before what waits to be sent, in a frame of
// its own, once.
func TestPongGoesAhead(t *testing.T) {
	s := &stream{wake: make(chan struct{}, 1), locates: map[uint64]*locate{}}
	s.put([]worker.Reply{inventoryReply(1 << 20)})
	n := &Node{ctx: t.Context(), now: bootTime}
	n.running.Store(&running{})
	g := &pinger{}
	_ = n.readExchange(g, s)
	g.enough = func(int) bool { return len(g.sent[len(g.sent)-1].Responses) > 0 }
	_ = n.writeExchange(t.Context(), g, s)
	if len(g.sent) != 2 || g.sent[0].Pong != 9 || len(g.sent[0].Responses) != 0 || g.sent[1].Pong != 0 {
		t.Errorf("after a ping the node sent %v", g.sent)
	}
}

// TestReadyWithoutMeta: a region that is cut off may have lost the meta shard, and goes on
// locking; nobody is to take its nodes out of service for that.
func TestReadyWithoutMeta(t *testing.T) {
	l := leaderTable{known: map[shard.ID]worker.LeaderChange{0: {}, 1: {Leader: 2}, 2: {Leader: 1, Ready: true}}}
	if known, led, ready := l.counts(); known != 2 || led != 2 || ready != 1 {
		t.Errorf("%d of %d lock shards are led, %d here", led, known, ready)
	}
}
