package mortise

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/proto/await"
	"google.golang.org/grpc"
)

// A handshake that completes after its dial timed out satisfies one request for a fresh connection, whether or not
// another dial started in the meantime.
func TestPoolReusesLateHandshake(t *testing.T) {
	for _, redial := range []bool{false, true} {
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			unblock := make(chan struct{})
			dialer := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				<-unblock
				return b.dial(ctx, addr)
			})
			p := newPool(b.config(Config{Endpoints: oneGateway, DialOptions: []grpc.DialOption{dialer}}))
			defer p.close()
			getFresh := func() *conn {
				c, err := p.get(0, true)
				if err != nil {
					t.Fatal(err)
				}
				p.put(c, nil)
				return c
			}
			late := getFresh()
			late.cc.Connect()
			synctest.Wait()
			if redial && getFresh() == late {
				t.Error("got the connection that is still in its handshake, want a new one")
			}
			close(unblock)
			synctest.Wait()
			if getFresh() != late {
				t.Errorf("redial=%v: got a new connection, want the one whose handshake completed late", redial)
			}
			if getFresh() == late {
				t.Errorf("redial=%v: got a used connection, want a new one", redial)
			}
		})
	}
}

// Gateways that are slow to complete handshakes get one from each client, and keep only the one that is used.
func TestSlowGatewaysGetNoFurtherHandshakes(t *testing.T) {
	endpoints := []string{"g1:1", "g2:1", "g3:1"}
	withCluster(t, endpoints, func(t *testing.T, b *testCluster) {
		var dials, open atomic.Int32
		dialer := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			dials.Add(1)
			if !await.Sleep(ctx, 15*time.Second) {
				return nil, ctx.Err()
			}
			c, err := b.dial(ctx, addr)
			open.Add(1)
			return &countedConn{Conn: c, open: &open}, err
		})
		c := b.open(Config{Endpoints: endpoints, DialOptions: []grpc.DialOption{dialer}})
		g, err := c.Lock(t.Context(), "job")
		must(t, g, err)
		time.Sleep(5 * time.Second)
		if dials.Load() != 3 || open.Load() != 1 {
			t.Errorf("got %d dials and %d open connections, want 3 and 1", dials.Load(), open.Load())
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
