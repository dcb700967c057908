package mortise

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/sdk/internal/memservice"
	"google.golang.org/grpc"
)

var threeGateways = []string{"g1:1", "g2:1", "g3:1"}

// streams returns the number of open streams per gateway, and the total ever opened.
func (b *testCluster) streams(gateways []string) (open []int, total int) {
	for _, name := range gateways {
		now, ever := b.gateways[name].Streams()
		open, total = append(open, now), total+ever
	}
	return open, total
}

func (b *testCluster) holders(n int, cfg Config) (grants []*Grant) {
	b.t.Helper()
	for i := range n {
		grants = append(grants, b.lock(b.open(cfg), fmt.Sprint(i)))
	}
	return grants
}

func requireHeld(t *testing.T, grants ...*Grant) {
	t.Helper()
	for _, g := range grants {
		if err := g.Err(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestClientsSettleAfterRollingRestart(t *testing.T) {
	for name, endpoints := range map[string][]string{
		"all up": threeGateways, "one dead": append([]string{"dead:1"}, threeGateways...),
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, threeGateways, func(t *testing.T, b *testCluster) {
				grants := b.holders(12, Config{Endpoints: endpoints})
				for _, g := range threeGateways {
					b.kill(g)
					<-time.After(2 * time.Second)
					b.start(g)
					<-time.After(2 * time.Second)
				}
				<-time.After(time.Minute)
				_, total := b.streams(threeGateways)
				<-time.After(4 * time.Minute)
				if _, later := b.streams(threeGateways); later != total {
					t.Errorf("%d new streams after the restarts", later-total)
				}
				requireHeld(t, grants...)
			})
		})
	}
}

func TestNoReturnToSilentGateway(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		grants := b.holders(10, Config{Endpoints: threeGateways})
		b.start("g3:1")
		b.gateways["g3:1"].Blackhole.Store(true)
		<-time.After(4 * time.Minute)
		if open, total := b.streams(oneGateway); open[0] != 10 || total != 10 {
			t.Errorf("the working gateway has %d of its %d streams left", open[0], total)
		}
		requireHeld(t, grants...)
	})
}

// startForeign starts a gateway of a second cluster.
func (b *testCluster) startForeign(name string) {
	own := b.svc
	b.svc = memservice.NewService(4)
	b.svc.ClusterID = strings.Repeat("b", 32)
	b.t.Cleanup(b.svc.Stop)
	b.start(name)
	b.svc = own
}

func TestClientStaysWithItsCluster(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		b.svc.ClusterID = strings.Repeat("a", 32)
		c := b.open(Config{Endpoints: threeGateways[:2]})
		g := b.lock(c, "x")

		// A foreign gateway among the endpoints must not turn a short outage into a loss.
		b.startForeign("g2:1")
		b.kill("g1:1")
		<-time.After(3 * time.Second)
		b.start("g1:1")
		<-time.After(time.Minute)
		if err := g.Check(t.Context()); err != nil {
			t.Error(err)
		}

		b.kill("g1:1")
		b.startForeign("g1:1")
		<-g.Context().Done()
		if _, err := c.TryLock(t.Context(), "x"); !errors.Is(err, ErrWrongCluster) {
			t.Errorf("TryLock: %v", err)
		}
		if _, err := c.Describe(t.Context(), "x"); !errors.Is(err, ErrWrongCluster) {
			t.Errorf("Describe: %v", err)
		}
	})
}

// The delay stands for a slow proxy, TLS handshake or custom dialer.
func TestSlowConnect(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		slow := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			select {
			case <-time.After(5 * time.Second):
				return b.dial(ctx, addr)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		b.holders(1, Config{Endpoints: oneGateway, DialOptions: []grpc.DialOption{slow}})
	})
}

func TestConfiguredClusterID(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		b.svc.ClusterID = strings.Repeat("a", 32)
		b.startForeign("g2:1")
		b.startForeign("g3:1")
		b.holders(10, Config{Endpoints: threeGateways, ClusterID: b.svc.ClusterID})
		if open, _ := b.streams(oneGateway); open[0] != 10 {
			t.Errorf("%d of 10 clients use the expected cluster", open[0])
		}
	})
}

// withDNS returns a Config for the endpoint "gw:1". Like net.Dialer, its dialer resolves a host name
// and connects to the first address. Connections to a killed gateway open but never respond, as with
// a stopped process.
func (b *testCluster) withDNS(delay time.Duration, records func() []string) Config {
	lookup := func(ctx context.Context, _ string) ([]string, error) {
		select {
		case <-time.After(delay):
			return records(), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == "gw:1" {
			ips, _ := lookup(ctx, "gw")
			if len(ips) == 0 {
				return nil, errors.New("no such host")
			}
			addr = ips[0] + ":1"
		}
		conn, err := b.dial(ctx, addr)
		if err != nil {
			conn, _ = net.Pipe()
		}
		return conn, nil
	}
	return Config{Endpoints: []string{"gw:1"}, lookup: lookup,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}}
}

func TestFailoverBetweenAddresses(t *testing.T) {
	both := []string{"10.0.0.1", "10.0.0.2"}
	for name, tc := range map[string]struct {
		delay         time.Duration
		before, after []string
		others        []string
	}{
		"first address hangs":    {0, both, both, nil},
		"other endpoint is down": {0, both, both, []string{"10.0.0.3:1"}},
		"slow DNS":               {3500 * time.Millisecond, both, both, nil},
		"DNS outage":             {0, both, nil, nil},
		"address changes":        {0, both[:1], both[1:], nil},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, []string{"10.0.0.1:1", "10.0.0.2:1"}, func(t *testing.T, b *testCluster) {
				var records atomic.Pointer[[]string]
				records.Store(&tc.before)
				cfg := b.withDNS(tc.delay, func() []string { return *records.Load() })
				cfg.Endpoints = append(cfg.Endpoints, tc.others...)
				grants := b.holders(10, cfg)
				records.Store(&tc.after)
				// Established connections stay open but silent.
				b.mu.Lock()
				hung := b.gateways["10.0.0.1:1"]
				delete(b.gateways, "10.0.0.1:1")
				b.mu.Unlock()
				hung.Blackhole.Store(true)
				defer hung.srv.Stop()
				<-time.After(3 * DefaultSessionTTL)
				requireHeld(t, grants...)
			})
		})
	}
}

// A gateway that completes handshakes wins gRPC's race between addresses, although it responds to no call.
func TestHedgesLeaveAnAddressThatConnects(t *testing.T) {
	const silent = "10.0.0.1:1"
	for _, virtualAddress := range [][]string{nil, {silent}} {
		withCluster(t, []string{silent, "10.0.0.2:1"}, func(t *testing.T, b *testCluster) {
			cfg := b.withDNS(0, func() []string { return []string{"10.0.0.1", "10.0.0.2"} })
			cfg.Endpoints = append(cfg.Endpoints, virtualAddress...)
			grants := b.holders(20, cfg)
			b.gateways[silent].Blackhole.Store(true)
			<-time.After(3 * DefaultSessionTTL)
			requireHeld(t, grants...)
		})
	}
}
