package mortise_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// eventLog records the calls of a hook.
type eventLog struct {
	mu     sync.Mutex
	events []string
}

func (l *eventLog) add(event ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = append(l.events, fmt.Sprintf("%v", event))
}

func (l *eventLog) hook(_ context.Context, info mortise.AcquireInfo) mortise.Trace {
	l.add("start", info.Name, info.Mode, info.Tier, info.Wait)
	return mortise.Trace{
		Queued:  func(mortise.Queued) { l.add("queued") },
		Suspect: func(mortise.Suspect) { l.add("suspect") },
		Acquired: func(g *mortise.Grant, waited time.Duration, err error) {
			l.add("acquired", g != nil, waited.Truncate(time.Second), errors.Is(err, mortise.ErrHeld))
		},
		Ended: func(held time.Duration, cause error) {
			if errors.Is(cause, mortise.ErrNotHeld) {
				l.add("lost")
			} else {
				l.add("released", held)
			}
		},
	}
}

func (l *eventLog) require(t *testing.T, want ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.events, want) {
		t.Errorf("got events %q, want %q", l.events, want)
	}
	l.events = nil
}

func TestHook(t *testing.T) {
	for _, tier := range []mortise.Tier{mortise.Strict, mortise.Fast} {
		t.Run(tier.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, server, in := t.Context(), mortisetest.NewServer(t), mortise.WithTier(tier)
				var log eventLog
				cfg := server.Config("c")
				cfg.Namespace, cfg.Hook = "ns", log.hook
				c, err := mortise.Open(ctx, cfg)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close(ctx)
				start := "[start ns/x exclusive " + tier.String()

				other, _ := server.Client("other").Lock(ctx, "ns/x", in)
				c.TryLock(ctx, "x", in)
				log.require(t, start+" false]", "[acquired false 0s true]")

				time.AfterFunc(2*time.Second, func() { other.Release(ctx) })
				g, _ := c.Lock(ctx, "x", in, mortise.WithOnQueued(func(mortise.Queued) { log.add("option") }))
				time.Sleep(3 * time.Second)
				g.Release(ctx)
				g.Release(ctx)
				log.require(t, start+" true]", "[queued]", "[option]", "[acquired true 2s false]", "[released 3s]")

				c.Lock(ctx, "x", in)
				server.Partition("c")
				time.Sleep(2 * mortise.DefaultSessionTTL)
				log.require(t, start+" true]", "[acquired true 0s false]", "[suspect]", "[lost]")
				server.Heal("c")
			})
		})
	}
}

// A resumption arrives on the goroutine that reads the responses of all calls.
func TestBlockedResumedDelaysNoCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		blocked, unblocked := make(chan struct{}), make(chan struct{})
		cfg := server.Config("c")
		cfg.Hook = func(context.Context, mortise.AcquireInfo) mortise.Trace {
			return mortise.Trace{Resumed: func(time.Duration) {
				close(blocked)
				<-unblocked
			}}
		}
		c, err := mortise.Open(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(ctx)
		defer close(unblocked)
		c.Lock(ctx, "x", mortise.WithMaxSuspend(time.Minute))
		server.Suspend("c")
		server.Heal("c")
		<-blocked
		start := time.Now()
		if _, err := c.TryLock(ctx, "y"); err != nil || time.Since(start) > time.Second {
			t.Errorf("the try returned %v after %v", err, time.Since(start))
		}
	})
}
