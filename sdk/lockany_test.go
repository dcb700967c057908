package mortise_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

// Reserved names have permits that nobody can use, so the callers with those permits must keep their order too.
func TestLockAnyServesInArrivalOrder(t *testing.T) {
	for _, reserved := range []int{0, 5} {
		synctest.Test(t, func(t *testing.T) {
			server, names := mortisetest.NewServer(t), numbered("device/", 20)
			for _, name := range names[:reserved] {
				if _, err := server.Client("admin").In("ci").Reserve(t.Context(), name, time.Hour); err != nil {
					t.Fatal(err)
				}
			}
			var mu sync.Mutex
			var order []int
			var wg sync.WaitGroup
			start := time.Now()
			for job := range 80 {
				wg.Go(func() {
					time.Sleep(time.Duration(job) * time.Millisecond)
					g, err := server.Client(fmt.Sprint(job%7)).In("ci").LockAny(t.Context(), names)
					if err != nil {
						t.Error(err)
						return
					}
					mu.Lock()
					order = append(order, job)
					mu.Unlock()
					time.Sleep(10 * time.Second)
					g.Release(t.Context())
				})
			}
			wg.Wait()
			rounds := (80 + 19 - reserved) / (20 - reserved)
			if took := time.Since(start); !slices.IsSorted(order) || took > time.Duration(10*rounds+1)*time.Second {
				t.Errorf("with %d reserved names, the jobs took %v, and began in the order %v", reserved, took, order)
			}
		})
	}
}

func TestLockAnyInsideDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, names := mortisetest.NewServer(t).Client("c"), []string{"a", "b"}
		for range 20 {
			err := c.Do(t.Context(), "a", func(ctx context.Context, _ *mortise.Grant) error {
				other, err := c.Lock(ctx, "b")
				if err != nil {
					return err
				}
				time.AfterFunc(time.Second, func() { other.Release(ctx) })
				g, err := c.LockAny(ctx, names)
				if err != nil {
					return err
				}
				return g.Release(ctx)
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestTryLockAnyAfterRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The name of the pool must be cut inside a character.
		c, names := mortisetest.NewServer(t).Client("c"), []string{strings.Repeat("é", mortise.MaxNameBytes/2)}
		for range 100 {
			g, err := c.TryLockAny(t.Context(), names)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.TryLockAny(t.Context(), names); !errors.Is(err, mortise.ErrHeld) {
				t.Fatalf("a try of a full pool returned %v", err)
			}
			g.Release(t.Context())
		}
	})
}

func TestReserveAny(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, names := mortisetest.NewServer(t).Client("c"), numbered("device/", 3)
		var handles []string
		for range names {
			handle, err := c.ReserveAny(t.Context(), names, time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			handles = append(handles, handle)
		}
		_, err := c.TryReserveAny(t.Context(), names, time.Hour)
		if held, ok := errors.AsType[*mortise.HeldError](err); !ok || held.Reservation == nil {
			t.Fatalf("a try of a reserved pool returned %v", err)
		}
		time.AfterFunc(time.Minute, func() { c.Unreserve(t.Context(), handles[1]) })
		start := time.Now()
		if _, err := c.ReserveAny(t.Context(), names, time.Hour); err != nil || time.Since(start) > 61*time.Second {
			t.Fatalf("the wait ended after %v with %v", time.Since(start), err)
		}
	})
}

// The client remembers the names of its latest pool, so it must notice another namespace and a changed slice.
func TestLockAnyFollowsItsArguments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, names := mortisetest.NewServer(t).Client("c"), []string{""}
		for _, full := range []string{"x/a", "y/a", "y/b"} {
			var ns string
			ns, names[0], _ = strings.Cut(full, "/")
			g, err := c.In(ns).TryLockAny(t.Context(), names)
			if err != nil || !strings.HasSuffix(full, g.Name()) {
				t.Fatalf("%s: got %v, %v", full, g, err)
			}
		}
	})
}
