//go:build system

package isolation

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// breakConn closes a connection with a TCP reset.
func breakConn(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	c.Close()
}

// breakable returns a gRPC client and a function that resets its TCP connections.
func breakable(t *testing.T, addr string) (lockv1.LockServiceClient, func()) {
	t.Helper()
	var mu sync.Mutex
	var open []net.Conn
	c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, a string) (net.Conn, error) {
			var d net.Dialer
			n, err := d.DialContext(ctx, "tcp", a)
			if err == nil {
				mu.Lock()
				open = append(open, n)
				mu.Unlock()
			}
			return n, err
		}))
	if err != nil {
		t.Fatal(err)
	}
	return lockv1.NewLockServiceClient(c), func() {
		mu.Lock()
		for _, n := range open {
			breakConn(n)
		}
		mu.Unlock()
		c.Close()
	}
}

// TestBrokenClients aborts thousands of streams, calls and connections in different ways. Afterwards no waiter
// or stream may remain, and each server's goroutine count must return to its baseline.
func TestBrokenClients(t *testing.T) {
	c := cluster.Start(t, 3)
	rounds := e2e.Pick(12, 100)
	const perRound = 25 // of each kind
	holder := e2e.Locks(t, c.GRPC)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	ttl := uint64(600_000)
	held, err := holder.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "holder", TtlMs: &ttl})
	if err != nil {
		t.Fatal(err)
	}
	const name = "leak/held"
	g, err := holder.Acquire(ctx, &lockv1.AcquireRequest{SessionId: held.SessionId, Name: name})
	if err != nil || !g.Granted {
		t.Fatalf("%v, %v", g, err)
	}
	wait, short := uint64(60_000), uint64(1_000)
	unaryTTL := uint64(5_000) // a wait must not expire on a saturated machine

	// stream opens a session on a stream, and returns once it is queued for the held lock.
	stream := func(ctx context.Context, l lockv1.LockServiceClient) error {
		s, _, err := e2e.StartStream(ctx, l, "", e2e.OpenCall("broken", short))
		if err != nil {
			return err
		}
		replies, err := s.Exchange(e2e.WaitCall(1, name))
		if err == nil && !replies[0].GetAcquire().GetQueued() {
			err = fmt.Errorf("got %v", replies[0])
		}
		return err
	}
	breakAll := func(addr, httpAddr string) {
		t.Helper()
		var all sync.WaitGroup
		// Streams and unary waits of one connection, which is reset.
		l, reset := breakable(t, addr)
		ready := make(chan error, perRound)
		for range perRound {
			all.Go(func() { ready <- stream(ctx, l) })
			s, err := l.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "broken", TtlMs: &unaryTTL})
			if err != nil {
				t.Fatal(err)
			}
			all.Go(func() {
				_, err := l.Acquire(ctx, &lockv1.AcquireRequest{SessionId: s.SessionId, Name: name, WaitMs: &wait})
				// Closing the client can cancel the call before it sees the reset.
				if c := status.Code(err); c != codes.Unavailable && c != codes.Canceled {
					t.Errorf("a wait whose connection broke: %v", err)
				}
			})
		}
		for range perRound {
			if err := <-ready; err != nil {
				t.Fatalf("stream failed before it was queued: %v", err)
			}
		}
		reset()
		all.Wait()
		// Cancelled calls and streams on a connection that stays open.
		healthy := e2e.Locks(t, addr)
		for range perRound {
			all.Go(func() {
				one, stop := context.WithCancel(ctx)
				if err := stream(one, healthy); err != nil {
					t.Errorf("stream failed before it was queued: %v", err)
				}
				stop()
			})
			all.Go(func() {
				s, err := healthy.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "broken", TtlMs: &unaryTTL})
				if err != nil {
					t.Error(err)
					return
				}
				one, stop := context.WithTimeout(ctx, 200*time.Millisecond)
				defer stop()
				// The call either fails with the deadline or returns "not granted" just before it.
				g, err := healthy.Acquire(one, &lockv1.AcquireRequest{
					SessionId: s.SessionId, Name: name, WaitMs: &wait,
				})
				if c := status.Code(err); g.GetGranted() ||
					(err != nil && c != codes.DeadlineExceeded && c != codes.Unavailable) {
					t.Errorf("acquire with an expiring deadline: %v, %v", g, err)
				}
			})
			// HTTP connections that are reset after a waiting acquire, a truncated request, garbage, or no
			// data.
			all.Go(func() {
				_, o, err := e2e.TryCall(httpAddr, "OpenSession", e2e.Object{"client": "broken", "ttl_ms": 1000})
				if err != nil {
					t.Error(err)
					return
				}
				body := fmt.Sprintf(`{"session_id":%q,"name":%q,"wait_ms":30000}`, o["session_id"], name)
				for _, text := range []string{
					fmt.Sprintf("POST /v1/LockService/Acquire HTTP/1.1\r\nHost: localhost\r\nContent-Type: "+
						"application/json\r\nContent-Length: %d\r\n\r\n%s", len(body), body),
					fmt.Sprintf("POST /v1/LockService/Acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: "+
						"%d\r\n\r\n%s", len(body)+1, body),
					"\x16\x03\x01 not HTTP at all\r\n\r\n", "",
				} {
					n, err := net.Dial("tcp", httpAddr)
					if err != nil {
						t.Error(err)
						return
					}
					_, _ = io.WriteString(n, text)
					breakConn(n)
				}
			})
			all.Go(func() { // garbage at the gRPC port
				n, err := net.Dial("tcp", addr)
				if err != nil {
					t.Error(err)
					return
				}
				_, _ = io.WriteString(n, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nnonsense")
				breakConn(n)
			})
		}
		all.Wait()
	}

	goroutines := func(s *cluster.Server) int {
		http.DefaultClient.CloseIdleConnections()
		return int(cluster.Metric(t, s.HTTP, "go_goroutines"))
	}
	s := c.Servers[1]
	breakAll(s.GRPC, s.HTTP) // warm up long-lived connections before taking the baseline
	before := map[*cluster.Server]int{}
	settled := func() error {
		d, err := holder.Describe(ctx, &lockv1.DescribeRequest{Name: name})
		if err != nil {
			return err
		}
		if d.Waiters != 0 {
			return fmt.Errorf("%d waiters are left", d.Waiters)
		}
		for _, s := range c.Servers {
			if n := cluster.Metric(t, s.HTTP, "mortise_gateway_streams"); n != 0 {
				return fmt.Errorf("%s has %.0f streams", s.Name, n)
			}
		}
		return nil
	}
	cluster.Eventually(t, 30*time.Second, "cleanup after the warm-up round", settled)
	for _, s := range c.Servers {
		before[s] = goroutines(s)
	}
	for range rounds {
		breakAll(s.GRPC, s.HTTP)
	}
	cluster.Eventually(t, time.Minute, "cleanup after the aborted clients", func() error {
		if err := settled(); err != nil {
			return err
		}
		for _, s := range c.Servers {
			// The margin is far below one leaked goroutine per client.
			if now := goroutines(s); now > before[s]+perRound {
				return fmt.Errorf("%s has %d goroutines, baseline %d", s.Name, now, before[s])
			}
		}
		return nil
	})
	e2e.Figure(t, "after %d broken clients: goroutines %d, before %d", rounds*perRound*9, goroutines(s), before[s])
	if g, err := holder.CheckToken(ctx, &lockv1.CheckTokenRequest{Name: name, Token: g.Token}); err != nil ||
		!g.Current {
		t.Errorf("the holder's token is no longer current: %v, %v", g, err)
	}
}

// TestWaitsOfOneConnection keeps thousands of unary acquires waiting on one connection. They must not block a
// stream or short calls on it, and cancelled waits must leave the queue.
func TestWaitsOfOneConnection(t *testing.T) {
	dev := e2e.Shared.Use(t)
	l := e2e.Locks(t, dev.GRPC)
	ctx, stopAll := context.WithTimeout(t.Context(), 5*time.Minute)
	defer stopAll()
	const waits, cancelled, name = 3_000, 1_000, "waits/of-one-connection"
	ttl, wait := uint64(600_000), uint64(3_600_000)
	open := func(client string) string {
		s, err := l.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: client, TtlMs: &ttl})
		if err != nil {
			t.Fatal(err)
		}
		return s.SessionId
	}
	holder, waiter := open("waits-holder"), open("waits-crowd")
	g, err := l.Acquire(ctx, &lockv1.AcquireRequest{SessionId: holder, Name: name})
	if err != nil || !g.Granted {
		t.Fatalf("%v, %v", g, err)
	}
	first, stopFirst := context.WithCancel(ctx)
	rest, stopRest := context.WithCancel(ctx)
	defer stopFirst()
	defer stopRest()
	var all sync.WaitGroup
	for i := range waits {
		of := rest
		if i < cancelled {
			of = first
		}
		all.Go(func() {
			req := &lockv1.AcquireRequest{SessionId: waiter, Name: name, WaitMs: &wait}
			_, err := l.Acquire(of, req)
			for status.Code(err) == codes.ResourceExhausted { // a slow cluster sheds part of the burst
				e2e.Pause(of, 500*time.Millisecond)
				_, err = l.Acquire(of, req)
			}
			if status.Code(err) != codes.Canceled {
				t.Errorf("cancelled wait: got %v, want Canceled", err)
			}
		})
	}
	waiters := func(want uint64) func() error {
		return func() error {
			d, err := l.Describe(ctx, &lockv1.DescribeRequest{Name: name})
			if err == nil && d.Waiters != want {
				err = fmt.Errorf("%d waiters, want %d", d.Waiters, want)
			}
			return err
		}
	}
	cluster.Eventually(t, time.Minute, "all acquires to queue", waiters(waits))
	// Use the same connection while the waits are in flight.
	s := e2e.Must(e2e.OpenStream(ctx, l, "waits-stream"))(t)
	for seq := uint64(1); seq <= 20; seq++ {
		own := fmt.Sprint("waits/own-", seq)
		grant := s.Do(t, e2e.AcquireCall(seq, own)).GetAcquire()
		renewal := s.Do(t, e2e.KeepAliveCall(&lockv1.KeepAliveRequest{Tags: map[string]uint64{grant.GetTag(): 0}}))
		released := s.Do(t, e2e.ReleaseCall(seq, own, grant.GetToken()))
		if len(renewal.GetKeepAlive().GetRenewedTags()) != 1 || released.GetRelease() == nil {
			t.Fatalf("a stream with waits in flight: grant %v, renewal %v, release %v", grant, renewal, released)
		}
		if a, err := l.Acquire(ctx, &lockv1.AcquireRequest{SessionId: holder, Name: own}); err != nil || !a.Granted {
			t.Fatalf("Acquire with waits in flight: %v, %v", a, err)
		}
		r, err := l.KeepAlive(ctx, &lockv1.KeepAliveRequest{SessionId: holder, Tags: map[string]uint64{g.Tag: 0}})
		if err != nil || len(r.RenewedTags) != 1 {
			t.Fatalf("KeepAlive with waits in flight: %v, %v", r, err)
		}
	}
	stopFirst()
	cluster.Eventually(t, time.Minute, "the cancelled waits to leave the queue", waiters(waits-cancelled))
	stopRest()
	all.Wait()
	cluster.Eventually(t, time.Minute, "all waits to leave the queue", waiters(0))
	for _, id := range []string{waiter, holder} {
		if _, err := l.CloseSession(ctx, &lockv1.CloseSessionRequest{SessionId: id}); err != nil {
			t.Error(err)
		}
	}
}
