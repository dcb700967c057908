package mortise_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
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
