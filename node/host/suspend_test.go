package host

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// TestSuspendedHost: while a node's host is suspended, only the clock that
// leases run on goes on. After the resumption nobody's lease is over for it, and
// frames from before it act on nothing (T30).
func TestSuspendedHost(t *testing.T) {
	var slept [3]atomic.Int64
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.now = func() worker.Time { return bootTime() + worker.Time(slept[i].Load()) }
	})
	m := c.init(1)
	g := &testGateway{c: c}
	token := g.acquire(m, 1, "held").Token
	lead := int(c.nodes[0].leaders.get(1).Leader) - 1
	n := c.nodes[lead]
	was := n.uptimeMS()

	conn, err := grpc.NewClient("passthrough:///"+n.Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	s, err := nodev1.NewNodeServiceClient(conn).Exchange(ctx)
	if err != nil {
		t.Fatal(err)
	}
	old := &nodev1.ExchangeRequest{EchoMs: was, Requests: []*nodev1.Request{{Id: 1, Shard: 1, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: &nodev1.SessionHeader{Registration: g.register(1, 1)}, Id: &nodev1.AcquireId{RequestId: make([]byte, 16)}, Name: "late", Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}}}}}
	if err := s.Send(&nodev1.ExchangeRequest{EchoMs: was}); err != nil { // accepted
		t.Fatal(err)
	}
	if _, err := s.Recv(); err != nil {
		t.Fatal(err)
	}
	stalls := n.loops()[1%len(n.loops())].stalls.Load()
	slept[lead].Store(int64(time.Hour))                  // far beyond the TTL of a minute
	if err := s.Send(old); err != nil && err != io.EOF { // the frame before it may have come too late already; Recv tells
		t.Fatal(err)
	}
	for err == nil {
		_, err = s.Recv()
	}
	if status.Code(err) != codes.DeadlineExceeded || ctx.Err() != nil {
		t.Errorf("a frame from before the suspension: %v, want DEADLINE_EXCEEDED", err)
	}
	c.eventually("the stall is noticed", func() bool { return n.loops()[1%len(n.loops())].stalls.Load() > stalls })
	if d := n.uptimeMS() - was; d < uint64(time.Hour.Milliseconds()) {
		t.Errorf("the node counts %d ms", d)
	}
	if d := g.describe(m, "held"); len(d.Holders) != 1 || d.Holders[0].Token != token {
		t.Errorf("after the resumption it is held by %v", d.Holders)
	}
	if d := g.describe(m, "late"); len(d.Holders) != 0 {
		t.Errorf("the old frame took a lock: %v", d.Holders)
	}
}

// TestBootTime: it is no clock that anybody sets.
func TestBootTime(t *testing.T) {
	up := time.Duration(bootTime())
	if up <= 0 || up > 20*365*24*time.Hour {
		t.Errorf("the clock of leases shows %v; want the time since the host started", up)
	}
}
