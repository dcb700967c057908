package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// metric reads one sample without labels from a server's /metrics.
func metric(t *testing.T, addr, name string) float64 {
	t.Helper()
	code, body, err := page(addr, "/metrics")
	if err != nil || code != http.StatusOK {
		t.Fatalf("/metrics of %s: %d, %v", addr, code, err)
	}
	for line := range strings.Lines(body) {
		if v, ok := strings.CutPrefix(line, name+" "); ok {
			f, err := strconv.ParseFloat(strings.TrimSpace(v), 64)
			if err != nil {
				t.Fatal(err)
			}
			return f
		}
	}
	t.Fatalf("%s has no metric %s", addr, name)
	return 0
}

// breakConn ends a connection without a word: with a reset, as a killed
// process or a firewall does.
func breakConn(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	c.Close()
}

// breakable dials a gRPC connection whose TCP connection can be broken.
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

// TestBrokenClients breaks clients in every way that leaves a stream, a call or
// a wait behind, thousands of times: the goroutines and streams of every
// process come back to what they were, and nobody waits any more (T35).
func TestBrokenClients(t *testing.T) {
	c := startServers(t, 3)
	rounds := 12
	if *long {
		rounds = 100
	}
	const perRound = 25 // of each kind
	holder := locks(t, c.grpc)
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
	unaryTTL := uint64(5_000) // runs from OpenSession, and must last until the Acquire on a saturated machine

	// Each opens a session of its own and waits for the held lock.
	stream := func(ctx context.Context, l lockv1.LockServiceClient) error {
		s, err := l.Session(ctx)
		if err != nil {
			return err
		}
		if err := s.Send(&lockv1.SessionRequest{Ops: []*lockv1.SessionOp{
			{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: "broken", TtlMs: &short}}},
			{Op: &lockv1.SessionOp_Acquire{Acquire: &lockv1.AcquireOp{Seq: 1, Name: name, WaitMs: &wait}}},
		}}); err != nil {
			return err
		}
		for {
			r, err := s.Recv()
			if err != nil {
				return err
			}
			for _, e := range r.Events {
				if e.GetWaiting() != nil {
					return nil
				}
			}
		}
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
				// The client's own end may be quicker than the news of the reset.
				if c := status.Code(err); c != codes.Unavailable && c != codes.Canceled {
					t.Errorf("a wait whose connection broke: %v", err)
				}
			})
		}
		for range perRound {
			if err := <-ready; err != nil {
				t.Fatalf("a stream did not come to wait: %v", err)
			}
		}
		reset()
		all.Wait()
		// Cancelled calls and streams on a connection that goes on.
		well := locks(t, addr)
		for range perRound {
			all.Go(func() {
				one, stop := context.WithCancel(ctx)
				if err := stream(one, well); err != nil {
					t.Errorf("a stream did not come to wait: %v", err)
				}
				stop()
			})
			all.Go(func() {
				s, err := well.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "broken", TtlMs: &unaryTTL})
				if err != nil {
					t.Error(err)
					return
				}
				one, stop := context.WithTimeout(ctx, 200*time.Millisecond)
				defer stop()
				// Out of time on the way, or while it waited: then it is told who holds it.
				g, err := well.Acquire(one, &lockv1.AcquireRequest{SessionId: s.SessionId, Name: name, WaitMs: &wait})
				if c := status.Code(err); g.GetGranted() || (err != nil && c != codes.DeadlineExceeded && c != codes.Unavailable) {
					t.Errorf("a wait that ran out of time: %v, %v", g, err)
				}
			})
			// HTTP: the connection goes away in the middle of a wait; garbage; half a
			// request; a client that says nothing.
			all.Go(func() {
				_, o, err := tryCall(httpAddr, "OpenSession", object{"client": "broken", "ttl_ms": 1000})
				if err != nil {
					t.Error(err)
					return
				}
				body := fmt.Sprintf(`{"session_id":%q,"name":%q,"wait_ms":30000}`, o["session_id"], name)
				for _, text := range []string{
					fmt.Sprintf("POST /v1/LockService/Acquire HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", len(body), body),
					fmt.Sprintf("POST /v1/LockService/Acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(body)+1, body),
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
			all.Go(func() { // the same at the gRPC port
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

	calm := func(s *server) int {
		http.DefaultClient.CloseIdleConnections()
		return int(metric(t, s.http, "go_goroutines"))
	}
	s := c.servers[1]
	breakAll(s.grpc, s.http) // opens what stays open
	before := map[*server]int{}
	settled := func() error {
		d, err := holder.Describe(ctx, &lockv1.DescribeRequest{Name: name})
		if err != nil {
			return err
		}
		if d.Waiters != 0 {
			return fmt.Errorf("%d waiters are left", d.Waiters)
		}
		for _, s := range c.servers {
			if n := metric(t, s.http, "mortise_gateway_streams"); n != 0 {
				return fmt.Errorf("%s has %.0f session streams", s.name, n)
			}
		}
		return nil
	}
	eventually(t, 30*time.Second, "the first clients to be gone", settled)
	for _, s := range c.servers {
		before[s] = calm(s)
	}
	for range rounds {
		breakAll(s.grpc, s.http)
	}
	eventually(t, time.Minute, "everything of the broken clients to be gone", func() error {
		if err := settled(); err != nil {
			return err
		}
		for _, s := range c.servers {
			// A tenth of one round's clients is far below what any leak leaves.
			if now := calm(s); now > before[s]+perRound {
				return fmt.Errorf("%s has %d goroutines, before it had %d", s.name, now, before[s])
			}
		}
		return nil
	})
	figure(t, "after %d broken clients: goroutines %d, before %d", rounds*perRound*9, calm(s), before[s])
	if g, err := holder.CheckToken(ctx, &lockv1.CheckTokenRequest{Name: name, Token: g.Token}); err != nil || !g.Current {
		t.Errorf("the lock that all waited for: %v, %v", g, err)
	}
}

// TestWaitsOfOneConnection keeps thousands of unary waits on one connection. A
// session stream there renews, takes and releases; short calls are answered;
// and waits that were cancelled are gone from the queue (T16).
func TestWaitsOfOneConnection(t *testing.T) {
	dev := shared.use(t)
	l := locks(t, dev.grpc)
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
	holder, crowd := open("waits-holder"), open("waits-crowd")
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
			if _, err := l.Acquire(of, &lockv1.AcquireRequest{SessionId: crowd, Name: name, WaitMs: &wait}); status.Code(err) != codes.Canceled {
				t.Errorf("a wait that was cancelled: %v", err)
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
	eventually(t, time.Minute, "all to wait", waiters(waits))
	// On the same connection, with the waits out.
	s, err := l.Session(ctx)
	if err != nil {
		t.Fatal(err)
	}
	await := func(what string, is func(*lockv1.SessionEvent) bool) {
		t.Helper()
		for {
			r, err := s.Recv()
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			for _, e := range r.Events {
				if is(e) {
					return
				}
			}
		}
	}
	send := func(op *lockv1.SessionOp) {
		t.Helper()
		if err := s.Send(&lockv1.SessionRequest{Ops: []*lockv1.SessionOp{op}}); err != nil {
			t.Fatal(err)
		}
	}
	send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: "waits-stream"}}})
	await("open", func(e *lockv1.SessionEvent) bool { return e.GetOpened() != nil })
	for seq := uint64(1); seq <= 20; seq++ {
		own := fmt.Sprint("waits/own-", seq)
		send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Acquire{Acquire: &lockv1.AcquireOp{Seq: seq, Name: own}}})
		var token uint64
		await("acquire", func(e *lockv1.SessionEvent) bool { token = e.GetGranted().GetToken(); return token != 0 })
		send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Renew{Renew: &lockv1.RenewOp{Number: seq}}})
		await("renew", func(e *lockv1.SessionEvent) bool { return e.GetRenewed().GetNumber() == seq })
		send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Release{Release: &lockv1.ReleaseOp{Seq: seq, Name: own, Token: token}}})
		await("release", func(e *lockv1.SessionEvent) bool { return e.GetReleased() != nil })
		if a, err := l.Acquire(ctx, &lockv1.AcquireRequest{SessionId: holder, Name: own}); err != nil || !a.Granted {
			t.Fatalf("a short acquire beside the waits: %v, %v", a, err)
		}
		if r, err := l.KeepAlive(ctx, &lockv1.KeepAliveRequest{SessionId: holder}); err != nil || !r.Renewed {
			t.Fatalf("KeepAlive beside the waits: %v, %v", r, err)
		}
	}
	stopFirst()
	eventually(t, time.Minute, "the cancelled waits to leave the queue", waiters(waits-cancelled))
	stopRest()
	all.Wait()
	eventually(t, time.Minute, "all waits to leave the queue", waiters(0))
	for _, id := range []string{crowd, holder} {
		if _, err := l.CloseSession(ctx, &lockv1.CloseSessionRequest{SessionId: id}); err != nil {
			t.Error(err)
		}
	}
}
