package mortise

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/internal/memservice"
	"google.golang.org/grpc/codes"
)

// withCluster runs test in virtual time against the given gateways.
func withCluster(t *testing.T, gateways []string, test func(t *testing.T, b *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t, gateways...)
		t.Cleanup(b.stop)
		test(t, b)
	})
}

// open returns a client that is closed when the test ends.
func (b *testCluster) open(cfg Config) *Client {
	b.t.Helper()
	c, err := Open(b.t.Context(), b.config(cfg))
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { c.Close(b.t.Context()) })
	return c
}

func (b *testCluster) lock(c *Client, name string, opts ...AcquireOption) *Grant {
	b.t.Helper()
	g, err := c.TryLock(b.t.Context(), name, opts...)
	return must(b.t, g, err)
}

var oneGateway = []string{"g1:1"}

func TestCallsReturnWhenTheLeaseEnds(t *testing.T) {
	for call, want := range map[string]error{
		"Release": ErrUnknown, "Close": ErrUnknown, "Check": ErrNotHeld, "Do": nil,
	} {
		t.Run(call, func(t *testing.T) {
			withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
				c := b.open(Config{Endpoints: oneGateway})
				ctx, cancel := context.WithTimeout(t.Context(), 6*DefaultSessionTTL)
				defer cancel()
				start := time.Now()
				g := b.lock(c, "x")
				b.kill("g1:1")
				var err error
				switch call {
				case "Release":
					err = g.Release(ctx)
				case "Close":
					err = c.Close(ctx)
				case "Check":
					err = g.Check(ctx)
				case "Do":
					err = g.Do(ctx, func(context.Context, *Grant) error { return nil })
				}
				took := time.Since(start)
				if !errors.Is(err, want) || took < DefaultSessionTTL/2 || took > DefaultSessionTTL {
					t.Fatalf("returned %v after %v, want %v at the end of the lease", err, took, want)
				}
			})
		})
	}
}

func TestCloseWithCancelledContextFreesLocks(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c, other := b.open(Config{Endpoints: oneGateway}), b.open(Config{Endpoints: oneGateway})
		for i := range 10 {
			b.lock(c, fmt.Sprint(i))
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := c.Close(ctx); err != nil {
			t.Error(err)
		}
		for i := range 10 {
			b.lock(other, fmt.Sprint(i))
		}
	})
}

func TestPanicInOnQueuedCancelsTheAcquire(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c := b.open(Config{Endpoints: oneGateway})
		g := b.lock(c, "x")
		func() {
			defer func() { _ = recover() }()
			c.Lock(t.Context(), "x", WithOnQueued(func(Queued) { panic("callback") }))
		}()
		g.Release(t.Context())
		b.lock(c, "x")
	})
}

// A transient failure is retried until the lease ends.
func TestCloseReportsServerFailure(t *testing.T) {
	for code, want := range map[codes.Code]error{codes.Unavailable: errLeaseEnded, codes.InvalidArgument: ErrInvalid} {
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			c := b.open(Config{Endpoints: oneGateway})
			b.lock(c, "x")
			b.svc.With(func(m *memservice.Model, _ memservice.Time) {
				m.Reject = func(*lockv1.Call) *lockv1.Failure { return &lockv1.Failure{Code: int32(code)} }
			})
			if err := c.Close(t.Context()); !errors.Is(err, ErrUnknown) || !errors.Is(err, want) {
				t.Errorf("got %v, want ErrUnknown with %v", err, want)
			}
		})
	}
}

func TestCloseKeepsTheLocksThatARunningFunctionHasTaken(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c, rival := b.open(Config{Endpoints: oneGateway}), b.open(Config{Endpoints: oneGateway})
		closed := make(chan error, 1)
		err := c.Do(t.Context(), "outer", func(ctx context.Context, _ *Grant) error {
			if _, err := c.LockAll(ctx, []string{"a", "b"}); err != nil {
				t.Fatal(err)
			}
			go func() { closed <- c.Close(t.Context()) }()
			<-ctx.Done()
			synctest.Wait()
			if _, err := rival.TryLock(t.Context(), "b"); !errors.Is(err, ErrHeld) {
				t.Errorf("the rival's TryLock returned %v while the function ran, want ErrHeld", err)
			}
			return nil
		})
		if err := errors.Join(err, <-closed); err != nil {
			t.Fatal(err)
		}
		b.lock(rival, "b")
	})
}
