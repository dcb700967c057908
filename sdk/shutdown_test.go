package mortise

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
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
			gs, err := c.LockAll(ctx, []string{"a", "b"})
			if err != nil {
				t.Fatal(err)
			}
			go func() { closed <- c.Close(t.Context()) }()
			<-ctx.Done()
			synctest.Wait()
			if _, err := rival.TryLock(t.Context(), "b"); !errors.Is(err, ErrHeld) {
				t.Errorf("the rival's TryLock returned %v while the function ran, want ErrHeld", err)
			}
			requireClosed(t, gs.Err())
			return nil
		})
		requireClosed(t, err)
		if err := <-closed; err != nil {
			t.Fatal(err)
		}
		b.lock(rival, "b")
	})
}

func requireClosed(t *testing.T, err error) {
	t.Helper()
	lost, ok := errors.AsType[*LostError](err)
	if !ok || lost.Reason != LostClosed || !errors.Is(err, ErrSessionEnded) {
		t.Errorf("got %v, want LostClosed and ErrSessionEnded", err)
	}
}

// startScope runs a function under g until leave is called. leave returns the result of Do.
func startScope(t *testing.T, g *Grant) (leave func() error) {
	left, result := make(chan struct{}), make(chan error)
	go func() { result <- g.Do(t.Context(), func(context.Context, *Grant) error { <-left; return nil }) }()
	synctest.Wait()
	return func() error {
		close(left)
		return <-result
	}
}

// A second scope keeps the session open, so only the release of the first scope can free its lock.
func TestCloseInvalidatesTheGrantOfARunningScope(t *testing.T) {
	options := map[Tier]AcquireOption{Strict: WithLockDelay(time.Minute), Fast: WithLockTTL(time.Second)}
	for tier, option := range options {
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			c, rival := b.open(Config{Endpoints: oneGateway}), b.open(Config{Endpoints: oneGateway})
			g := b.lock(c, "x", WithTier(tier), option)
			leave := startScope(t, g)
			defer startScope(t, b.lock(c, "other"))()
			go c.Close(t.Context())
			synctest.Wait()
			requireClosed(t, g.Err())
			requireClosed(t, context.Cause(g.Context()))

			time.Sleep(3 * DefaultSessionTTL)
			if _, err := rival.TryLock(t.Context(), "x", WithTier(tier)); !errors.Is(err, ErrHeld) {
				t.Errorf("%v: the rival's TryLock returned %v while the function ran, want ErrHeld", tier, err)
			}
			requireClosed(t, leave())
			b.lock(rival, "x", WithTier(tier))
		})
	}
}

// The clock jumps as in a process pause, so no timer has reported the maximum hold of "a" when the scope returns.
func TestInterruptionAfterCloseKeepsEveryLockDelay(t *testing.T) {
	for _, released := range []bool{false, true} {
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			var paused atomic.Int64
			start := time.Now()
			clock := func() time.Duration { return time.Hour + time.Since(start) + time.Duration(paused.Load()) }
			c, rival := b.open(Config{Endpoints: oneGateway, Clock: clock}), b.open(Config{Endpoints: oneGateway})
			busy := b.lock(rival, "b")
			time.AfterFunc(time.Second, func() { busy.Release(t.Context()) })
			_ = c.Do(t.Context(), "outer", func(ctx context.Context, _ *Grant) error {
				gs, err := c.LockAll(ctx, []string{"a", "b"}, WithMaxHold(2*time.Second), WithLockDelay(time.Minute))
				if err != nil {
					t.Fatal(err)
				}
				go c.Close(t.Context())
				synctest.Wait()
				paused.Store(int64(1500 * time.Millisecond))
				if released {
					gs.Release(ctx)
				}
				return nil
			})
			time.Sleep(2 * DefaultSessionTTL)
			for _, name := range []string{"a", "b"} {
				if _, err := rival.TryLock(t.Context(), name); !errors.Is(err, ErrHeld) {
					t.Errorf("released: %t: TryLock of %s returned %v, want ErrHeld", released, name, err)
				}
			}
		})
	}
}
