//go:build unix

package mortise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// blockingHandler blocks like a handler that writes to a full pipe.
type blockingHandler struct {
	slog.Handler
	unblocked <-chan struct{}
}

func (h blockingHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h blockingHandler) Handle(context.Context, slog.Record) error {
	<-h.unblocked
	return nil
}

// keepsLocksWithBlockedCallbacks holds a lock of each tier for three TTLs. The client's logger blocks, and further
// acquires keep blocking in a hook, in a callback and in a scope.
func keepsLocksWithBlockedCallbacks(t *testing.T, b *testCluster, ttl time.Duration) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, unblock := context.WithCancel(t.Context())
	defer unblock()
	block := func() { <-ctx.Done() }
	c := b.open(Config{
		Endpoints: oneGateway, SessionTTL: ttl, Logger: slog.New(blockingHandler{unblocked: ctx.Done()}),
		Hook: func(_ context.Context, info AcquireInfo) Trace {
			if info.Name == "hook" {
				block()
			}
			return Trace{Ended: func(time.Duration, error) { block() }}
		},
	})
	grants := []*Grant{b.lock(c, "held"), b.lock(c, "held", WithTier(Fast), WithLockTTL(ttl))}
	for i := range 30 {
		calls.Go(func() { c.Lock(ctx, "hook") })
		calls.Go(func() { c.Lock(ctx, "held", WithOnQueued(func(Queued) { block() })) })
		calls.Go(func() { c.Do(ctx, fmt.Sprint("ended/", i), func(context.Context, *Grant) error { return nil }) })
		calls.Go(func() {
			c.Do(ctx, fmt.Sprint("scope/", i), func(context.Context, *Grant) error { block(); return nil })
		})
		time.Sleep(ttl / 10)
	}
	rival := b.open(Config{Endpoints: oneGateway})
	for _, g := range grants {
		if _, err := rival.TryLock(ctx, g.Name(), WithTier(g.Tier())); g.Err() != nil || !errors.Is(err, ErrHeld) {
			t.Errorf("%v: the grant reports %v, and the rival's TryLock %v", g.Tier(), g.Err(), err)
		}
	}
}

func TestBlockedCallbacksCostNoLock(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) { keepsLocksWithBlockedCallbacks(t, b, time.Second) })
}

// The runtime preempts a busy goroutine after 10 to 20 ms. Two of them for each P therefore delay a renewal by a small
// part of the TTL, which leaves seconds for a noisy machine.
func TestExhaustedRuntimeCostsNoLock(t *testing.T) {
	const (
		ttl            = 5 * time.Second
		procs          = 2 // bounds the load on other tests
		blockedThreads = 256
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(procs))
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	var load sync.WaitGroup
	defer load.Wait()
	defer w.Close()
	var stop atomic.Bool
	defer stop.Store(true)
	fd := int(r.Fd()) // makes the pipe blocking, so each read occupies a thread
	for range blockedThreads {
		load.Go(func() { syscall.Read(fd, make([]byte, 1)) })
	}
	for range 2 * procs {
		load.Go(func() {
			for !stop.Load() {
			}
		})
	}
	b := newTestCluster(t, oneGateway...)
	t.Cleanup(b.stop)
	keepsLocksWithBlockedCallbacks(t, b, ttl)
}
