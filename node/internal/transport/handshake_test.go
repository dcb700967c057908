package transport

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
)

// After a handshake mismatch no message is delivered, the sender backs off, and both sides rate-limit their
// logs.
func TestRejectedStreamsBackOff(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(a, b *node)
		wantText string
	}{
		"another cluster": {func(a, b *node) { b.cluster = "c2" }, "gossip.join"},
		"another node":    {func(a, b *node) { b.id = 7 }, "is at this address"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, net *network, a, b *node) {
				c.change(a, b)
				a.start()
				b.start()
				if err := a.tr.SetPeer(2, b.addr); err != nil {
					t.Fatal(err)
				}
				settle(10 * time.Minute)
				rejections := b.tr.Stats.Rejected.Load()
				if most := uint64(2*10*time.Minute/maxRejectedBackoff) + 20; rejections == 0 || rejections > most {
					t.Errorf("%d rejections in 10 minutes, want up to %d", rejections, most)
				}
				for n, kind := range map[*node]string{a: "peer rejected the stream", b: "rejected a stream"} {
					if lines := n.logs.count(kind); lines == 0 || lines > 11 {
						t.Errorf("node %d logged %q %d times in 10 minutes", n.id, kind, lines)
					}
					if n.logs.count(c.wantText) == 0 {
						t.Errorf("node %d did not log %q:\n%.500s", n.id, c.wantText, n.logs.b.String())
					}
				}
				if got := b.take(); len(got) != 0 {
					t.Errorf("delivered %d messages, want 0", len(got))
				}
			})
		})
	}
}

// An inbound stream from a reconfigured peer interrupts the long backoff that follows a rejection.
func TestInboundStreamResetsBackoff(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		b.cluster = "c2"
		pair(a, b)
		settle(time.Minute)
		b.stop()
		b.cluster = "c1"
		b.start()
		b.peer(a)
		settle(200 * time.Millisecond)
		exchange(t, a, b)
	})
}

func TestHello(t *testing.T) {
	good := func() *nodev1.RaftRequest {
		return &nodev1.RaftRequest{Hello: &nodev1.RaftHello{ClusterId: "c1", FromNode: 1, ToNode: 2, Class: "CONTROL"}}
	}
	with := func(f func(h *nodev1.RaftHello)) *nodev1.RaftRequest { q := good(); f(q.Hello); return q }
	for name, c := range map[string]struct {
		q        *nodev1.RaftRequest
		code     codes.Code
		wantText string
	}{
		"good": {good(), codes.OK, ""},
		"foreign cluster": {with(func(h *nodev1.RaftHello) {
			h.ClusterId = "c9"
		}), codes.FailedPrecondition, "empty data directory"},
		"wrong node": {with(func(h *nodev1.RaftHello) {
			h.ToNode = 3
		}), codes.FailedPrecondition, "advertise different addresses"},
		"copy of itself": {with(func(h *nodev1.RaftHello) {
			h.FromNode = 2
		}), codes.FailedPrecondition, "two processes"},
		"zero sender": {with(func(h *nodev1.RaftHello) {
			h.FromNode = 0
		}), codes.InvalidArgument, "from_node"},
		"unknown class": {with(func(h *nodev1.RaftHello) {
			h.Class = "BULK"
		}), codes.InvalidArgument, `"APPEND"`},
		"no hello": {&nodev1.RaftRequest{}, codes.InvalidArgument, "must be a hello"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, net *network, a, b *node) {
				b.start()
				conn, err := grpc.NewClient("passthrough:///"+b.addr,
					grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(net.dial))
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				s, err := nodev1.NewPeerServiceClient(conn).Raft(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				if err := s.Send(c.q); err != nil {
					t.Fatal(err)
				}
				_, err = s.Recv()
				if status.Code(err) != c.code || err != nil && !strings.Contains(err.Error(), c.wantText) {
					t.Errorf("got %v, want %v with %q", err, c.code, c.wantText)
				}
			})
		})
	}
}

// A stream that repeatedly fails right after its handshake is reopened with backoff.
func TestMalformedFramesBackOff(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		pair(a, b)
		bad := control(b, 1)
		bad.Msg.Context = make([]byte, maxContext+1)
		before := b.tr.Stats.Malformed.Load()
		for range 3000 {
			a.tr.Send([]worker.RaftMessage{bad})
			settle(10 * time.Millisecond)
		}
		if n := b.tr.Stats.Malformed.Load() - before; n == 0 || n > 40 {
			t.Errorf("got %d malformed frames in 30 s, want 1 to 40", n)
		}
		if n := b.logs.count("malformed"); n == 0 || n > 3 {
			t.Errorf("got %d log lines, want 1 to 3", n)
		}
		settle(20 * time.Second)
		exchange(t, a, b)
	})
}

// Only the stream that was accepted last delivers.
func TestLateFramesOfBrokenStream(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		b.start()
		open := func() (grpc.BidiStreamingClient[nodev1.RaftRequest, nodev1.RaftResponse], func()) {
			conn, err := grpc.NewClient("passthrough:///"+b.addr,
				grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(net.dial))
			if err != nil {
				t.Fatal(err)
			}
			s, err := nodev1.NewPeerServiceClient(conn).Raft(context.Background())
			if err != nil {
				t.Fatal(err)
			}
			if err := s.Send(&nodev1.RaftRequest{Hello: &nodev1.RaftHello{ClusterId: "c1", FromNode: 1, ToNode: 2,
				Class: "CONTROL"}}); err != nil {
				t.Fatal(err)
			}
			if _, err := s.Recv(); err != nil {
				t.Fatal(err)
			}
			return s, func() { _ = conn.Close() }
		}
		send := func(s grpc.BidiStreamingClient[nodev1.RaftRequest, nodev1.RaftResponse], index uint64) {
			m := control(b, index)
			if err := s.Send(&nodev1.RaftRequest{Messages: appendMessage(nil, &m)}); err != nil {
				t.Fatal(err)
			}
			settle(time.Millisecond)
		}
		first, end := open()
		defer end()
		send(first, 1)
		second, end := open()
		defer end()
		send(second, 2)
		send(first, 3)
		send(second, 4)
		if _, err := first.Recv(); status.Code(err) != codes.Aborted {
			t.Errorf("the first stream ended with %v, want Aborted", err)
		}
		var got []uint64
		for _, m := range b.take() {
			got = append(got, m.Msg.GetIndex())
		}
		if len(got) != 3 || got[0] != 1 || got[1] != 2 || got[2] != 4 {
			t.Errorf("delivered %v, want 1, 2, 4", got)
		}
	})
}
