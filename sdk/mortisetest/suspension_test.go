package mortisetest_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

const maxSuspend = 2 * time.Minute

var suspendable = mortise.WithMaxSuspend(maxSuspend)

func requireReason(t *testing.T, err error, want mortise.LostReason) {
	t.Helper()
	if lost, ok := errors.AsType[*mortise.LostError](err); !ok || lost.Reason != want {
		t.Fatalf("got %v, want %q", err, want)
	}
}

func TestSuspendAndResume(t *testing.T) {
	test := func(t *testing.T) {
		c := newContest(t, suspendable)
		for range 2 {
			ctx := c.grant.Context()
			c.Suspend("a")
			requireReason(t, c.grant.Err(), mortise.LostSuspended)
			requireReason(t, context.Cause(ctx), mortise.LostSuspended)
			if !c.grant.Suspended() || c.grant.Context().Err() == nil || time.Until(c.grant.Deadline()) > 0 {
				t.Fatalf("suspended %v until %v", c.grant.Suspended(), c.grant.Deadline())
			}
			c.Heal("a")
			if err := errors.Join(c.grant.AwaitResume(t.Context()), c.grant.Context().Err()); err != nil {
				t.Fatal(err)
			}
			if ctx.Err() == nil || len(c.next) > 0 || c.grant.Suspended() {
				t.Fatalf("the old context has %v, and the rival %d grants", ctx.Err(), len(c.next))
			}
		}
		ctx := c.grant.Context()
		if err := c.grant.Release(t.Context()); err != nil || context.Cause(ctx) != mortise.ErrReleased {
			t.Errorf("released with %v and the cause %v", err, context.Cause(ctx))
		}
	}
	t.Run("real", test)
	t.Run("bubble", func(t *testing.T) { synctest.Test(t, test) })
}

func TestLossWhileSuspended(t *testing.T) {
	for name, x := range map[string]struct {
		end  func(*testing.T, *contest)
		want mortise.LostReason
	}{
		"expiry":         {func(_ *testing.T, c *contest) { c.Expire("a") }, mortise.LostUnconfirmed},
		"forced release": {func(_ *testing.T, c *contest) { c.ForceRelease("job") }, mortise.LostUnconfirmed},
		"limit":          {func(*testing.T, *contest) { time.Sleep(maxSuspend) }, mortise.LostDeadline},
		"release": {func(t *testing.T, c *contest) {
			requireReason(t, c.grant.Release(t.Context()), mortise.LostDeadline)
		}, mortise.LostDeadline},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newContest(t, suspendable)
				c.Suspend("a")
				requireReason(t, context.Cause(c.grant.Context()), mortise.LostSuspended)
				result := make(chan error)
				go func() { result <- c.grant.AwaitResume(t.Context()) }()
				synctest.Wait()
				x.end(t, c)
				c.Heal("a")
				requireReason(t, <-result, x.want)
				c.requireLost(t, x.want)
				if next := <-c.next; next == nil || c.grant.Suspended() {
					t.Errorf("the rival has %v; suspended %v", next, c.grant.Suspended())
				}
			})
		})
	}
}

func TestContinueFenced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContest(t, suspendable, mortise.WithContinueFenced())
		ctx := c.grant.Context()
		c.Suspend("a")
		time.Sleep(maxSuspend / 2)
		left := time.Until(c.grant.Deadline())
		if !c.grant.Suspended() || errors.Join(c.grant.Err(), ctx.Err()) != nil || left != mortise.DefaultSessionTTL {
			t.Fatalf("suspended %v, with %v and %v left", c.grant.Suspended(), c.grant.Err(), left)
		}
		c.Heal("a")
		if err := errors.Join(c.grant.AwaitResume(t.Context()), ctx.Err()); err != nil {
			t.Fatal(err)
		}
		c.Partition("a")
		if next := <-c.next; ctx.Err() != nil || next.Token() <= c.grant.Token() {
			t.Fatalf("%v; token %d after %d", ctx.Err(), next.Token(), c.grant.Token())
		}
		<-ctx.Done()
		requireReason(t, context.Cause(ctx), mortise.LostDeadline)
	})
}

// Work that has bound its context to a grant must learn of a suspension, even if it looks only after the resumption.
func TestDerivedContextsStayCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mortisetest.NewServer(t)
		a := s.Client("a")
		all, err := a.LockAll(t.Context(), []string{"x", "y"}, suspendable)
		if err != nil {
			t.Fatal(err)
		}
		err = a.Do(t.Context(), "job", func(ctx context.Context, g *mortise.Grant) error {
			s.Suspend("a")
			s.Heal("a")
			time.Sleep(time.Minute)
			requireReason(t, context.Cause(ctx), mortise.LostSuspended)
			requireReason(t, all.Err(), mortise.LostSuspended)
			return errors.Join(g.Err(), all.Get("x").Err())
		}, suspendable)
		if err != nil {
			t.Error(err)
		}
	})
}

func TestLeaderOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, terms := mortisetest.NewServer(t), make(chan *mortise.Term, 1)
		running := make(chan string, 1)
		for _, name := range []string{"a", "b"} {
			go s.Client(name).Campaign(t.Context(), mortise.Candidate{
				Name: "leader", Options: []mortise.AcquireOption{suspendable},
				Lead: func(ctx context.Context, term *mortise.Term) error {
					running <- name
					terms <- term
					<-ctx.Done()
					<-running
					return nil
				},
			})
			synctest.Wait()
		}
		first := <-terms
		s.Suspend("a")
		time.Sleep(time.Minute)
		if len(running) > 0 {
			t.Fatal("a candidate leads during the outage")
		}
		s.Heal("a")
		if again := <-terms; again != first {
			t.Fatalf("token %d leads after %d", again.Token(), first.Token())
		}
		s.Suspend("a")
		synctest.Wait()
		first.Resign()
		synctest.Wait()
		s.Heal("a")
		if next := <-terms; next.Token() <= first.Token() {
			t.Errorf("token %d leads after %d has resigned", next.Token(), first.Token())
		}
	})
}

func TestClientDefaultIsLoggedAndTraced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		s, events := mortisetest.NewServer(t), make(chan string, 10)
		cfg := s.Config("a")
		cfg.MaxSuspend, cfg.Logger = maxSuspend, slog.New(slog.NewTextHandler(&log, nil))
		cfg.Hook = func(context.Context, mortise.AcquireInfo) mortise.Trace {
			return mortise.Trace{
				Suspended: func() { events <- "suspended" }, Resumed: func(time.Duration) { events <- "resumed" },
			}
		}
		a, err := mortise.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close(t.Context())
		lock := func(name string, opts ...mortise.AcquireOption) *mortise.Grant {
			g, err := a.Lock(t.Context(), name, opts...)
			if err != nil {
				t.Fatal(err)
			}
			return g
		}
		lock("x")
		lock("y")
		off, fast := lock("off", mortise.WithMaxSuspend(0)), lock("fast", mortise.WithTier(mortise.Fast))
		s.Suspend("a")
		requireReason(t, off.Err(), mortise.LostDeadline)
		requireReason(t, fast.AwaitResume(t.Context()), mortise.LostDeadline)
		synctest.Wait() // the callbacks of different grants have no order
		s.Heal("a")
		for _, want := range []string{"suspended", "suspended", "resumed", "resumed"} {
			if got := <-events; got != want {
				t.Fatalf("got %s, want %s", got, want)
			}
		}
		synctest.Wait()
		for _, want := range []string{`"locks suspended" locks=2`, `"locks resumed" locks=2`} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log lacks %s:\n%s", want, &log)
			}
		}
	})
}

func TestInvalidSuspension(t *testing.T) {
	s := mortisetest.NewServer(t)
	a, fenced := s.Client("a"), mortise.WithContinueFenced()
	for name, opts := range map[string][]mortise.AcquireOption{
		"negative":             {mortise.WithMaxSuspend(-1)},
		"too long":             {mortise.WithMaxSuspend(mortise.MaxSuspension + 1)},
		"fast":                 {suspendable, mortise.WithTier(mortise.Fast)},
		"fenced without limit": {fenced},
	} {
		if _, err := a.TryLock(t.Context(), "job", opts...); !errors.Is(err, mortise.ErrInvalid) {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if _, err := a.TryRLock(t.Context(), "job", suspendable, fenced); !errors.Is(err, mortise.ErrInvalid) {
		t.Errorf("fenced and shared: got %v", err)
	}
	cfg := s.Config("b")
	cfg.MaxSuspend = mortise.MaxSuspension + 1
	if _, err := mortise.Open(t.Context(), cfg); !errors.Is(err, mortise.ErrInvalid) {
		t.Errorf("the client's default: got %v", err)
	}
}
