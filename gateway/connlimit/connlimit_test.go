package connlimit

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/rpc"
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

// serveHealth serves the health service under the given name, and returns a function that opens a watch.
func serveHealth(t *testing.T, l *Limiter, lis net.Listener, name string) (*health.Server, func() grpc.ClientStream) {
	s, h := rpc.NewGatewayServer(nil, l.ServerOptions()...), health.NewServer()
	desc := healthpb.Health_ServiceDesc
	desc.ServiceName = name
	s.RegisterService(&desc, h)
	go s.Serve(lis)
	t.Cleanup(s.Stop)
	cc, err := grpc.NewClient(lis.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cc.Close() })
	return h, func() grpc.ClientStream {
		watch, err := cc.NewStream(t.Context(), &desc.Streams[0], "/"+name+"/Watch")
		if err != nil {
			t.Fatal(err)
		}
		_ = watch.SendMsg(&healthpb.HealthCheckRequest{}) // receive reports a failure
		return watch
	}
}

func receive(watch grpc.ClientStream) error { return watch.RecvMsg(&healthpb.HealthCheckResponse{}) }

func TestKeepsOpenGRPCStream(t *testing.T) {
	l, lis := listen(t, 1)
	h, open := serveHealth(t, l, lis, "application.Service")
	watch := open()
	if err := receive(watch); err != nil {
		t.Fatal(err)
	}
	l.mu.Lock()
	l.evict(time.Now().Add(time.Hour))
	l.mu.Unlock()
	wantClosed(t, dial(t, lis))
	h.Shutdown()
	if err := receive(watch); err != nil {
		t.Fatal(err)
	}
}

func TestHealthWatchesAreBounded(t *testing.T) {
	l, lis := listen(t, 1)
	_, open := serveHealth(t, l, lis, healthpb.Health_ServiceDesc.ServiceName)
	for i := range maxServiceStreams + 1 {
		if err := receive(open()); (err == nil) != (i < maxServiceStreams) {
			t.Errorf("watch %d: %v", i, err)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.evict(time.Now().Add(time.Hour)) {
		t.Error("health watches protect their connection from eviction")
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
