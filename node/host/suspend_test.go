package host

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/bootclock"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// A host suspension advances only the boot clock. It expires no lease, and frames sent before it are rejected.
func TestSuspendedHost(t *testing.T) {
	var slept [3]atomic.Int64
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.Now = func() worker.Time { return bootclock.Now() + worker.Time(slept[i].Load()) }
	})
	m := c.init(1)
	g := &testGateway{c: c}
	token := g.acquire(m, 1, "held").Token
	lead := c.leader()
	n := c.nodes[lead]
	was := n.proc.UptimeMS()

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
	old := &nodev1.ExchangeRequest{EchoMs: was,
		Requests: []*nodev1.Request{{Id: 1, Shard: 1, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
			Header: g.header(1),
			Id:     &nodev1.AcquireId{RequestId: make([]byte, 16)}, Name: "late", Mode: lockv1.Mode_MODE_EXCLUSIVE,
			Permits: 1}}}}}
	if err := s.Send(&nodev1.ExchangeRequest{EchoMs: was}); err != nil { // accepted
		t.Fatal(err)
	}
	if _, err := s.Recv(); err != nil {
		t.Fatal(err)
	}
	pauses := n.proc.PauseCount()
	slept[lead].Store(int64(time.Hour)) // far beyond the TTL of a minute
	// EOF: the previous frame was already stale; Recv returns the status
	if err := s.Send(old); err != nil && err != io.EOF {
		t.Fatal(err)
	}
	for err == nil {
		_, err = s.Recv()
	}
	if status.Code(err) != codes.DeadlineExceeded || ctx.Err() != nil {
		t.Errorf("a frame from before the suspension: %v, want DEADLINE_EXCEEDED", err)
	}
	c.eventually("the pause is detected", func() bool { return n.proc.PauseCount() > pauses })
	if d := n.proc.UptimeMS() - was; d < uint64(time.Hour.Milliseconds()) {
		t.Errorf("uptime advanced by %d ms, want at least an hour", d)
	}
	if d := g.describe(m, "held"); len(d.Holders) != 1 || d.Holders[0].Token != token {
		t.Errorf("after the resumption it is held by %v", d.Holders)
	}
	if d := g.describe(m, "late"); len(d.Holders) != 0 {
		t.Errorf("the old frame took a lock: %v", d.Holders)
	}
}

// The lease clock is not the wall clock.
func TestBootTime(t *testing.T) {
	up := time.Duration(bootclock.Now())
	if up <= 0 || up > 20*365*24*time.Hour {
		t.Errorf("got %v, want the time since boot", up)
	}
}
