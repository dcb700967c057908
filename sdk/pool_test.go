package mortise

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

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
