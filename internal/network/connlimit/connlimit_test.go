package connlimit

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"pgregory.net/rapid"
)

// socket is an accepted connection that only records its closing.
type socket struct {
	net.Conn
	remote netip.Addr
	closed bool
}

func (s *socket) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(s.remote, 1))
}

func (s *socket) Close() error {
	s.closed = true
	return nil
}

// accept returns nil if the limiter refuses the connection.
func accept(l *Limiter, address string) *conn {
	c, _ := l.Admit(&socket{remote: netip.MustParseAddr(address)}).(*conn)
	return c
}

func identify(c *conn, account string) *conn {
	Identify(context.WithValue(context.Background(), requestKey{}, httpRequest{c}), account)
	return c
}

func closed(c *conn) bool { return c.Conn.(*socket).closed }

// TestOnlyLargestAccountLoses checks the invariants of the package on random sequences of events.
func TestOnlyLargestAccountLoses(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const maxConns, bufferBytes = 8, 1 << 20
		l := New(Config{MaxConns: maxConns, BufferBytes: bufferBytes})
		var open []*conn
		// step runs an event of one connection, and checks the connections that it closed.
		step := func(c *conn, r func(*class) *resource, event func()) {
			use := map[*conn]int64{}
			for _, o := range open {
				use[o] = r(o.class).UsedBy(o.account)
			}
			event()
			for _, o := range open {
				if closed(o) && o != c && (o.class != c.class || use[o] < r(c.class).UsedBy(c.account)) {
					t.Fatalf("%s with %d units lost a connection to %s", o.account, use[o], c.account)
				}
			}
		}
		slots := func(c *class) *resource { return &c.slots }
		pick := func(t *rapid.T) *conn {
			if len(open) == 0 {
				t.Skip()
			}
			return open[rapid.IntRange(0, len(open)-1).Draw(t, "connection")]
		}
		t.Repeat(map[string]func(*rapid.T){
			"accept": func(t *rapid.T) {
				c := accept(l, fmt.Sprint("10.0.0.", rapid.IntRange(1, 3).Draw(t, "host")))
				displaced := func(o *conn) bool { return closed(o) && o.identity.Load() != nil }
				if c == nil || slices.ContainsFunc(open, displaced) {
					t.Fatal("a new connection was refused, or evicted an identified one")
				}
				open = append(open, c)
			},
			"identify": func(t *rapid.T) {
				c := pick(t)
				step(c, slots, func() { identify(c, rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "account")) })
			},
			"buffer": func(t *rapid.T) {
				c, n := pick(t), rapid.Int64Range(0, 40).Draw(t, "units")*freeBytes
				step(c, func(c *class) *resource { return &c.bytes }, func() { c.reset(n, 0) })
			},
			"close": func(t *rapid.T) { pick(t).Close() },
			"": func(t *rapid.T) {
				open = slices.DeleteFunc(open, closed)
				charged := int64(0)
				for _, c := range open {
					charged += max(c.used-freeBytes, 0)
				}
				a, b := &l.identified, &l.unidentified
				if len(open) > maxConns || int64(len(open)) != a.slots.Used()+b.slots.Used() ||
					charged != a.bytes.Used()+b.bytes.Used() || a.bytes.Used() > bufferBytes ||
					b.bytes.Used() > bufferBytes/4 {
					t.Fatalf("%d connections with %d bytes; got %+v and %+v", len(open), charged, a, b)
				}
			},
		})
	})
}

func TestAccountLosesIdleThenNewestConnection(t *testing.T) {
	l := New(Config{MaxConns: 6}) // one account may have four
	open := func() *conn {
		c := accept(l, "10.0.0.1")
		c.reset(1, 0)
		return identify(c, "a")
	}
	conns := []*conn{open(), open(), open(), open()}
	conns[2].reset(0, 0)
	for i, c := range append(conns, open(), open()) {
		if closed(c) != (i == 2 || i == 5) {
			t.Errorf("connection %d: closed = %v", i, closed(c))
		}
	}
}

func TestHandshakesAreProtected(t *testing.T) {
	l := New(Config{MaxConns: 5}) // one address may have four
	var conns []*conn
	for range 4 {
		c := accept(l, "2001:db8::1")
		c.stage.Store(handshaking)
		c.accepted += int64(time.Hour) // it stays recent on a slow machine
		conns = append(conns, c)
	}
	if accept(l, "2001:db8::2") != nil || accept(l, "10.0.0.1") == nil {
		t.Error("want room only for a connection from another network")
	}
	conns[1].accepted = -int64(time.Hour)
	if accept(l, "10.0.0.1") == nil || !closed(conns[1]) {
		t.Error("an old handshake was not evicted")
	}
}

func TestConnectionsStopGrowingWithoutMemory(t *testing.T) {
	free := int64(1 << 30)
	l := New(Config{FreeMemory: func() int64 { return free }})
	const before = 2 * minConns
	for range before {
		identify(accept(l, "10.0.0.1"), "large")
	}
	free = 0
	for range 200 {
		identify(accept(l, "10.0.0.1"), "large")
		identify(accept(l, "10.0.0.1"), "new")
	}
	for i := range 200 {
		accept(l, fmt.Sprint("10.0.1.", i))
	}
	slots := &l.identified.slots
	got := []int64{slots.UsedBy("large"), slots.UsedBy("new"), l.unidentified.slots.Used()}
	if want := []int64{before, minConns, minConns}; !slices.Equal(got, want) {
		t.Errorf("got %v connections, want %v", got, want)
	}
}

func TestBufferedHandlerDoesNotWaitForClient(t *testing.T) {
	l, lis := listen(t)
	returned := make(chan struct{})
	s := &http.Server{Handler: Buffered(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Write(make([]byte, 4<<20))
		close(returned)
	}))}
	ConfigureHTTP(s)
	go s.Serve(lis)
	defer s.Close()
	r, err := http.Get("http://" + lis.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	<-returned
	l.mu.Lock()
	defer l.mu.Unlock()
	if got := l.unidentified.bytes.Used(); got < 3<<20 {
		t.Errorf("the unread body is charged with %d bytes", got)
	}
}

func TestFrameScanner(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var want, got []frame
		var stream []byte
		for i := range rapid.IntRange(1, 5).Draw(t, "frames") {
			payload := rapid.SliceOfN(rapid.Byte(), 0, 20).Draw(t, "payload")
			f := frame{
				kind: rapid.ByteMax(1).Draw(t, "kind"), flags: rapid.Byte().Draw(t, "flags"), stream: uint32(i),
				length: int64(len(payload)),
			}
			if f.kind == frameData && f.flags&flagPadded != 0 && len(payload) > 0 {
				f.padding = 1 + int64(payload[0])
			}
			stream = append(binary.BigEndian.AppendUint32(stream, uint32(f.length)<<8|uint32(f.kind)), f.flags)
			stream, want = append(binary.BigEndian.AppendUint32(stream, f.stream|1<<31), payload...), append(want, f)
		}
		var s frameScanner
		for piece := range slices.Chunk(stream, rapid.IntRange(1, 40).Draw(t, "piece")) {
			for len(piece) > 0 {
				if f, ok := s.next(&piece); ok {
					got = append(got, f)
				}
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	})
}

func TestRepeatedStreamIsInvalid(t *testing.T) {
	h := &http2Conn{base: accept(New(Config{}), "10.0.0.1"), calls: map[uint32]*call{}}
	if f := (frame{kind: frameHeaders, stream: 3}); !h.received(f) || h.received(f) {
		t.Error("want only the first HEADERS frame of a stream to be valid")
	}
}

func listen(t *testing.T) (*Limiter, net.Listener) {
	t.Helper()
	l := New(Config{BufferBytes: 32 << 20})
	lis, err := l.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l, lis
}

// awaitUse waits until the only connection, which must be identified, uses at most the given bytes.
func awaitUse(t *testing.T, l *Limiter, most int64) {
	t.Helper()
	l.mu.Lock()
	var c *conn
	for c = range l.identified.slots.users["a"] {
	}
	l.mu.Unlock()
	if c == nil {
		t.Fatal("the connection was closed")
	}
	for deadline := time.Now().Add(time.Minute); ; <-time.After(time.Millisecond) {
		c.mu.Lock()
		used := c.used
		c.mu.Unlock()
		if used >= 0 && used <= most {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("%d bytes are in use, want at most %d", used, most)
		}
	}
}

// echoService returns a listing's prefix, and responds to each frame of a stream.
type echoService struct {
	lockv1.UnimplementedLockServiceServer
}

func (echoService) List(ctx context.Context, r *lockv1.ListRequest) (*lockv1.ListResponse, error) {
	Identify(ctx, "a")
	return &lockv1.ListResponse{NextPageToken: r.Prefix}, nil
}

func (echoService) Stream(s lockv1.LockService_StreamServer) (err error) {
	for Admitted(s.Context()); err == nil; {
		if _, err = s.Recv(); err == nil {
			err = s.Send(&lockv1.StreamResponse{})
		}
	}
	return err
}

// A charge that is not returned would eventually close the connection of a correct client.
func TestGRPCChargesAreReturned(t *testing.T) {
	l, lis := listen(t)
	s := rpc.NewGatewayServer(ClientOptions(nil)...)
	lockv1.RegisterLockServiceServer(s, echoService{})
	go s.Serve(lis)
	defer s.Stop()
	cc, err := rpc.DialGateway(lis.Addr().String(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	locks := lockv1.NewLockServiceClient(cc)
	for _, n := range []int{0, 1, 2000, 1 << 19, 2 << 20} {
		r, err := locks.List(t.Context(), &lockv1.ListRequest{Prefix: strings.Repeat("x", n)})
		if len(r.GetNextPageToken()) != n && n < 1<<20 {
			t.Fatalf("response of %d bytes: %v", n, err)
		}
	}
	_, _ = locks.Describe(t.Context(), &lockv1.DescribeRequest{})
	_ = cc.Invoke(t.Context(), "/unknown/Method", &lockv1.ListRequest{}, &lockv1.ListResponse{})
	awaitUse(t, l, 0)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := locks.Stream(ctx)
	for n := 0; n < 100_000 && err == nil; n += 997 {
		release := &lockv1.Call_Release{Release: &lockv1.ReleaseRequest{Name: strings.Repeat("x", n)}}
		err = stream.Send(&lockv1.StreamRequest{Calls: []*lockv1.Call{{Request: release}}})
		_, recvErr := stream.Recv()
		err = errors.Join(err, recvErr)
	}
	if err != nil {
		t.Fatal(err)
	}
	awaitUse(t, l, 2*callBytes)
	cancel()
	awaitUse(t, l, 0)
}

func TestHTTPChargesAreReturned(t *testing.T) {
	l, lis := listen(t)
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		Identify(r.Context(), "a")
		body, _ := io.ReadAll(r.Body)
		Reserve(r.Context(), &lockv1.ListResponse{NextPageToken: string(body)})
		w.Write(body)
	})}
	ConfigureHTTP(s)
	go s.Serve(lis)
	defer s.Close()
	r, err := http.Post("http://"+lis.Addr().String(), "text/plain", strings.NewReader(strings.Repeat("x", 1<<20)))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if n, err := io.Copy(io.Discard, r.Body); n != 1<<20 {
		t.Fatalf("read %d bytes: %v", n, err)
	}
	awaitUse(t, l, 0)
}
