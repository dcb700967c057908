package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// CheckFIFO has the clients take turns holding one lock until ctx ends. Each requeues after its release, and
// each grant must go to the longest waiter.
func (l *Load) CheckFIFO(ctx context.Context, name string, clients []*mortise.Client, hold, timeout time.Duration) {
	type turn struct {
		of  int
		g   *mortise.Grant
		err error
	}
	won := make(chan turn, len(clients))
	// join returns once client i is queued or holds the lock.
	join := func(i int) {
		placed := make(chan struct{})
		once := sync.OnceFunc(func() { close(placed) })
		go func() {
			g, err := clients[i].Lock(ctx, name, mortise.WithOnQueued(func(mortise.Queued) { once() }))
			once()
			won <- turn{i, g, err}
		}()
		<-placed
	}
	for i := range clients {
		join(i)
	}
	last := mortise.Token(0)
	for next := 0; ; next = (next + 1) % len(clients) {
		var w turn
		select {
		case w = <-won:
		case <-time.After(timeout):
			l.Report("%s: waiter %d was not granted within %v of the release", name, next, timeout)
			return
		}
		if w.err != nil {
			if ctx.Err() == nil {
				l.Report("%s: waiter %d: %v", name, w.of, w.err)
			}
			return
		}
		if w.of != next || w.g.Token() <= last {
			l.Report("%s granted to waiter %d with token %d, want waiter %d and a token above %d",
				name, w.of, w.g.Token(), next, last)
		}
		last = w.g.Token()
		Pause(ctx, hold)
		if ctx.Err() != nil {
			return
		}
		if err := w.g.Err(); err != nil {
			l.Report("%s with token %d was lost: %v", name, last, err)
		}
		if err := w.g.Release(ctx); err != nil && ctx.Err() == nil {
			l.Report("%s: release with token %d: %v", name, last, err)
		}
		join(w.of)
	}
}

// AcquireMany acquires the locks name(0) to name(n-1), round-robin over the load's clients.
func (l *Load) AcquireMany(n int, name func(i int) string) []*mortise.Grant {
	l.t.Helper()
	started := time.Now()
	held := make([]*mortise.Grant, n)
	l.each(n, func(ctx context.Context, i int) (err error) {
		held[i], err = l.Clients[i%len(l.Clients)].Lock(ctx, name(i))
		return err
	})
	l.t.Logf("%d locks taken in %v", n, time.Since(started).Round(time.Millisecond))
	return held
}

// each calls the given function for the indexes 0 to n-1, with one goroutine per client. Any error fails the
// test.
func (l *Load) each(n int, do func(ctx context.Context, i int) error) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Minute)
	defer cancel()
	var next, failed atomic.Int64
	var wg sync.WaitGroup
	for range l.Clients {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				if err := do(ctx, i); err != nil && failed.Add(1) <= 10 {
					l.t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if failed.Load() > 0 {
		l.t.Fatalf("%d of %d failed", failed.Load(), n)
	}
}

// CheckExclusion calls TryLock on random held locks from other clients until ctx ends. Each call must fail
// with a HeldError that matches the hold.
func (l *Load) CheckExclusion(ctx context.Context, held []*mortise.Grant, every time.Duration) {
	for ; ctx.Err() == nil; Pause(ctx, every) {
		i := rand.IntN(len(held))
		g, other := held[i], l.Clients[(i+1)%len(l.Clients)]
		twice, err := other.TryLock(ctx, g.Name())
		var by *mortise.HeldError
		switch {
		case ctx.Err() != nil:
		case err == nil:
			l.Report("%s was granted with token %d while another held it with token %d",
				g.Name(), twice.Token(), g.Token())
		case !errors.As(err, &by) || (by.Holder.ClientName != "" && by.Holder.Token != g.Token()):
			l.Report("trying to lock %s, which is held with token %d: %v", g.Name(), g.Token(), err)
		}
	}
}

// ReleaseMany releases the grants. The server rejects the release of an unknown hold, so this also detects
// holds that were lost silently.
func (l *Load) ReleaseMany(held []*mortise.Grant) {
	l.t.Helper()
	l.each(len(held), func(ctx context.Context, i int) error {
		g := held[i]
		if err := errors.Join(g.Err(), g.Release(ctx)); err != nil {
			return fmt.Errorf("%s with token %d: %w", g.Name(), g.Token(), err)
		}
		return nil
	})
}
