package mortise

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
)

// Sessions that avoid the same connection share its replacement, and it stays open for its remaining users.
func TestPoolReplacesConnectionOnce(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		p := newPool(b.config(Config{Endpoints: oneGateway}))
		defer p.close()
		get := func(gateway int, avoid *conn) *conn {
			p.discard(avoid, true)
			c, err := p.get(gateway)
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
		old := get(0, nil)
		first, second, other := get(0, old), get(0, old), get(1, nil)
		if first == old || second != first || other == first {
			t.Errorf("got connections %p, %p and %p after %p", first, second, other, old)
		}
		if old.cc.GetState() == connectivity.Shutdown {
			t.Error("the replaced connection was closed while in use")
		}
		for _, c := range []*conn{old, first, second, other} {
			p.put(c, nil)
		}
		if old.cc.GetState() != connectivity.Shutdown || first.cc.GetState() == connectivity.Shutdown {
			t.Errorf("the replaced connection is %v, and its replacement %v", old.cc.GetState(), first.cc.GetState())
		}
	})
}

// A gateway that is too busy to verify a JWT refuses the stream. A retry on the same connection would wait among the
// forged tokens of all strangers, so the client could not connect during a flood (P10).
func TestPoolReplacesConnectionAfterOverloadedRefusal(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		p := newPool(b.config(Config{Endpoints: oneGateway}))
		defer p.close()
		refused, err := p.get(0)
		if err != nil {
			t.Fatal(err)
		}
		busy := &lockv1.Failure{Code: int32(codes.Unavailable), Detail: &lockv1.ErrorDetail{Reason: reason.Overloaded}}
		p.put(refused, busy.Err())
		next, err := p.get(0)
		if err != nil {
			t.Fatal(err)
		}
		defer p.put(next, nil)
		if next == refused {
			t.Error("the retry uses the connection on which the stream was refused")
		}
	})
}

// The stream of the reads becomes unused, while that of the session has renewals.
func TestUnusedStreamLeavesASharedConnection(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		var dials atomic.Int32
		dialer := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			dials.Add(1)
			return b.dial(ctx, addr)
		})
		g := b.lock(b.open(Config{Endpoints: oneGateway, DialOptions: []grpc.DialOption{dialer}}), "x")
		for range 3 {
			if err := g.Check(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Minute)
		}
		if open, total := b.streams(oneGateway); dials.Load() != 1 || open[0] != 1 || total != 4 {
			t.Errorf("got %d dials and %d streams, of which %d are open", dials.Load(), total, open[0])
		}
	})
}

// Gateways that are slow to complete handshakes get few from each client, and keep only the one that is used.
func TestSlowGatewaysGetFewHandshakes(t *testing.T) {
	endpoints := []string{"g1:1", "g2:1", "g3:1"}
	withCluster(t, endpoints, func(t *testing.T, b *testCluster) {
		var dials, open atomic.Int32
		dialer := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			dials.Add(1)
			select {
			case <-time.After(15 * time.Second):
			case <-ctx.Done():
				return nil, ctx.Err()
			}
			c, err := b.dial(ctx, addr)
			open.Add(1)
			return &countedConn{Conn: c, open: &open}, err
		})
		c := b.open(Config{Endpoints: endpoints, DialOptions: []grpc.DialOption{dialer}})
		g, err := c.Lock(t.Context(), "job")
		must(t, g, err)
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if dials.Load() > 6 || open.Load() != 1 {
			t.Errorf("got %d dials and %d open connections, want at most 6 and 1", dials.Load(), open.Load())
		}
	})
}

type countedConn struct {
	net.Conn
	open   *atomic.Int32
	closed sync.Once
}

func (c *countedConn) Close() error {
	c.closed.Do(func() { c.open.Add(-1) })
	return c.Conn.Close()
}
