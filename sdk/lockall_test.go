package mortise_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

func TestLockAllInOppositeOrders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := mortisetest.NewServer(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var wg sync.WaitGroup
		for i, names := range [][]string{{"a", "b", "c"}, {"c", "b", "a"}, {"b", "a", "b"}, {"c", "a"}} {
			c := server.Client(fmt.Sprint(i)).In("ns")
			wg.Go(func() {
				for range 20 {
					gs, err := c.LockAll(ctx, names)
					if err != nil {
						t.Error(err)
						return
					}
					if gs.Get(names[0]).Name() != "ns/"+names[0] || gs.Get("d") != nil || gs.Err() != nil {
						t.Errorf("%v: first grant %q, error %v", names, gs.Get(names[0]).Name(), gs.Err())
					}
					time.Sleep(time.Millisecond)
					if err := gs.Release(ctx); err != nil || !errors.Is(gs.Err(), mortise.ErrReleased) {
						t.Errorf("release: %v, then %v", err, gs.Err())
					}
				}
			})
		}
		wg.Wait()
	})
}

// LockAll holds a and b and waits for c when it fails.
func TestLockAllIsUndone(t *testing.T) {
	for name, tc := range map[string]struct {
		whileQueued func(*mortisetest.Server)
		want        error
	}{
		"timeout":           {func(*mortisetest.Server) {}, mortise.ErrHeld},
		"earlier lock lost": {func(s *mortisetest.Server) { s.ForceRelease("a") }, mortise.ErrNotHeld},
		"panic":             {func(*mortisetest.Server) { panic("callback") }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := mortisetest.NewServer(t)
				c, other := server.Client("c"), server.Client("other")
				if _, err := other.Lock(t.Context(), "c"); err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				var err error
				func() {
					defer func() { _ = recover() }()
					_, err = c.LockAll(ctx, []string{"c", "b", "a"},
						mortise.WithOnQueued(func(mortise.Queued) { tc.whileQueued(server) }))
				}()
				if !errors.Is(err, tc.want) || tc.want == mortise.ErrNotHeld && ctx.Err() != nil {
					t.Errorf("got %v (context: %v), want %v", err, ctx.Err(), tc.want)
				}
				synctest.Wait() // after a timeout, the release runs in the background
				for _, name := range []string{"a", "b"} {
					if _, err := other.TryLock(t.Context(), name); err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

func TestLockAllReportsLoss(t *testing.T) {
	server := mortisetest.NewServer(t)
	c := server.Client("c")
	for _, names := range [][]string{nil, {"a", ""}} {
		if _, err := c.LockAll(t.Context(), names); !errors.Is(err, mortise.ErrInvalid) {
			t.Errorf("%q: %v", names, err)
		}
	}
	gs, err := c.LockAll(t.Context(), []string{"a", "b"})
	if err != nil {
		t.Fatal(err)
	}
	done := gs.Context().Done()
	server.ForceRelease("b")
	<-done
	if lost, ok := errors.AsType[*mortise.LostError](gs.Err()); !ok || lost.Name != "b" || gs.Get("a").Err() != nil {
		t.Errorf("got %v, and %v for the other lock", gs.Err(), gs.Get("a").Err())
	}
	if err := gs.Release(t.Context()); !errors.Is(err, mortise.ErrNotHeld) {
		t.Errorf("release: %v", err)
	}
}

func TestTryLockAll(t *testing.T) {
	var names []string
	for i := range 50 {
		names = append(names, fmt.Sprintf("%02d", i))
	}
	// Only the first 32 names are tried one at a time.
	for busy, wantTries := range map[string]int64{"00": 1, "31": 32, "32": 48, "49": 50} {
		synctest.Test(t, func(t *testing.T) {
			server := mortisetest.NewServer(t)
			var tries atomic.Int64
			cfg := server.Config("c")
			cfg.Hook = func(context.Context, mortise.AcquireInfo) mortise.Trace {
				tries.Add(1)
				return mortise.Trace{}
			}
			c, err := mortise.Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close(t.Context())
			other := server.Client("other")
			g, err := other.Lock(t.Context(), busy)
			if err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			_, err = c.TryLockAll(t.Context(), names, mortise.WithMinHold(time.Hour))
			held, ok := errors.AsType[*mortise.HeldError](err)
			if !ok || held.Name != busy || tries.Load() != wantTries || time.Since(start) > 0 {
				t.Errorf("%s is busy: got %v after %d tries and %v", busy, err, tries.Load(), time.Since(start))
			}
			g.Release(t.Context())
			synctest.Wait()
			if gs, err := other.TryLockAll(t.Context(), names); err != nil || len(gs.All()) != len(names) {
				t.Errorf("%s was busy: the next try returned %v", busy, err)
			}
		})
	}
}
