package connlimit

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

func listen(t *testing.T, limit int) (*Limiter, net.Listener) {
	t.Helper()
	l := New(limit, slog.New(slog.DiscardHandler))
	lis, err := l.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lis.Close() })
	return l, lis
}

func dial(t *testing.T, lis net.Listener) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", lis.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(time.Minute))
	return c
}

func wantClosed(t *testing.T, c net.Conn) {
	t.Helper()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Fatalf("read: %v, want EOF", err)
	}
}

func TestEvictsIdleAndKeepsActiveHTTP(t *testing.T) {
	l, lis := listen(t, 2)
	entered, release := make(chan struct{}), make(chan struct{})
	s := &http.Server{ConnState: l.ConnState, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		entered <- struct{}{}
		<-release
	})}
	go s.Serve(lis)
	defer s.Close()
	var active []net.Conn
	for _, idle := range []net.Conn{dial(t, lis), dial(t, lis)} {
		c := dial(t, lis)
		wantClosed(t, idle)
		io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
		<-entered
		active = append(active, c)
	}
	wantClosed(t, dial(t, lis))
	close(release)
	for _, c := range active {
		if response, err := io.ReadAll(c); err != nil || len(response) == 0 {
			t.Errorf("response %q, error %v", response, err)
		}
	}
}

func TestKeepsOpenGRPCStream(t *testing.T) {
	l, lis := listen(t, 1)
	s, h := grpc.NewServer(l.ServerOptions()...), health.NewServer()
	healthpb.RegisterHealthServer(s, h)
	go s.Serve(lis)
	defer s.Stop()
	cc, err := grpc.NewClient(lis.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	watch, err := healthpb.NewHealthClient(cc).Watch(t.Context(), &healthpb.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := watch.Recv(); err != nil {
		t.Fatal(err)
	}
	l.mu.Lock()
	l.evict(time.Now().Add(time.Hour))
	l.mu.Unlock()
	wantClosed(t, dial(t, lis))
	h.Shutdown()
	if _, err := watch.Recv(); err != nil {
		t.Fatal(err)
	}
}

func TestForgetsClosedConnections(t *testing.T) {
	l, lis := listen(t, 1<<20)
	for range 200 {
		dial(t, lis).Close()
		c, err := lis.Accept()
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	if len(l.conns) > 64 {
		t.Errorf("%d closed connections are still tracked", len(l.conns))
	}
}

func TestHandshakeGrace(t *testing.T) {
	for _, c := range []struct {
		busy   int
		age    time.Duration
		evicts bool
	}{{15, 0, false}, {15, handshakeGrace, true}, {0, 0, true}} {
		l, lis := listen(t, 16)
		var accepted time.Time
		for i := range 16 {
			dial(t, lis)
			conn, err := lis.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			accepted = l.conns[conn.RemoteAddr()].idleSince
			if i < c.busy {
				l.ConnState(conn, http.StateActive)
			}
		}
		if got := l.evict(accepted.Add(c.age)); got != c.evicts {
			t.Errorf("%+v: evict returned %v", c, got)
		}
	}
}
