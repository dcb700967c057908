package mortisetest_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

const lockDelay = 8 * time.Second

var (
	delayed  = mortise.WithLockDelay(lockDelay)
	limited  = mortise.WithMaxHold(time.Second)
	fastTier = mortise.WithTier(mortise.Fast)
	tiers    = map[string]mortise.AcquireOption{"strict": mortise.WithTier(mortise.Strict), "fast": fastTier}
)

// inBubble runs a subtest in virtual time, with a server and its client "a".
func inBubble(t *testing.T, name string, test func(*testing.T, *mortisetest.Server, *mortise.Client)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := mortisetest.NewServer(t)
			test(t, s, s.Client("a"))
		})
	})
}

func mustLock(t *testing.T, c *mortise.Client, name string, opts ...mortise.AcquireOption) *mortise.Grant {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	g, err := c.Lock(ctx, name, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestInterruptedHoldKeepsItsLockDelay(t *testing.T) {
	for name, interrupt := range map[string]func(*testing.T, *mortisetest.Server, *mortise.Client) error{
		"Do": func(t *testing.T, _ *mortisetest.Server, a *mortise.Client) error {
			return a.Do(t.Context(), "job", func(ctx context.Context, _ *mortise.Grant) error {
				<-ctx.Done()
				return nil
			}, delayed, limited)
		},
		"release during a suspension": func(t *testing.T, s *mortisetest.Server, a *mortise.Client) error {
			g := mustLock(t, a, "job", delayed, suspendable)
			s.Suspend("a")
			defer s.Heal("a")
			return g.Release(t.Context())
		},
		"Campaign": func(t *testing.T, _ *mortisetest.Server, a *mortise.Client) error {
			ctx, cancel := context.WithCancelCause(t.Context())
			return a.Campaign(ctx, mortise.Candidate{
				Name: "job", Options: []mortise.AcquireOption{delayed, limited},
				Lead: func(ctx context.Context, term *mortise.Term) error {
					<-ctx.Done()
					term.Resign()
					cancel(context.Cause(ctx))
					return nil
				},
			})
		},
		"a later lock of LockAll": func(t *testing.T, s *mortisetest.Server, a *mortise.Client) error {
			mustLock(t, s.Client("c"), "job", mortise.WithMaxHold(time.Second/2))
			gs, err := a.LockAll(t.Context(), []string{"first", "job"}, delayed, limited)
			if err != nil {
				t.Fatal(err)
			}
			if err := gs.Check(t.Context()); err != nil {
				t.Error(err)
			}
			<-gs.Context().Done()
			requireReason(t, gs.Check(t.Context()), mortise.LostMaxHold)
			return gs.Release(t.Context())
		},
	} {
		for suffix, closes := range map[string]bool{"": false, " and Close": true} {
			inBubble(t, name+suffix, func(t *testing.T, s *mortisetest.Server, a *mortise.Client) {
				if err := interrupt(t, s, a); !errors.Is(err, mortise.ErrNotHeld) {
					t.Errorf("got %v, want a loss", err)
				}
				lostAt := time.Now()
				if closes {
					a.Close(t.Context())
				}
				mustLock(t, s.Client("b"), "job")
				if took := time.Since(lostAt); took < lockDelay {
					t.Errorf("the lock passed on after %v", took)
				}
			})
		}
	}
}

func TestEveryMethodInEveryState(t *testing.T) {
	for state, want := range map[string]error{
		"valid": nil, "resumed": nil, "released": mortise.ErrReleased, "suspended": mortise.ErrNotHeld,
		"expired": mortise.ErrNotHeld, "forced": mortise.ErrNotHeld, "past its maximum hold": mortise.ErrNotHeld,
		"closed": mortise.ErrNotHeld,
	} {
		inBubble(t, state, func(t *testing.T, s *mortisetest.Server, a *mortise.Client) {
			g := mustLock(t, a, "job", suspendable, mortise.WithMaxHold(time.Minute))
			token, sequencer := g.Token(), g.Sequencer()
			switch state {
			case "resumed":
				s.Suspend("a")
				s.Heal("a")
			case "released":
				g.Release(t.Context())
			case "suspended":
				s.Suspend("a")
			case "expired":
				s.Expire("a")
			case "forced":
				s.ForceRelease("job")
			case "past its maximum hold":
				time.Sleep(time.Minute)
			case "closed":
				a.Close(t.Context())
			}
			time.Sleep(5 * time.Second)
			expect := func(method string, got, want error) {
				t.Helper()
				if !errors.Is(got, want) {
					t.Errorf("%s: got %v, want %v", method, got, want)
				}
			}
			if g.Token() != token || g.Sequencer() != sequencer || g.Name() != "job" || g.Mode() != mortise.Exclusive ||
				g.Tier() != mortise.Strict || !g.Fenced() {
				t.Error("the grant's identity has changed")
			}
			left := time.Until(g.Deadline())
			if g.Suspended() != (state == "suspended") || (left > 0) != (want == nil) {
				t.Errorf("suspended %v, with %v left", g.Suspended(), left)
			}
			expect("Err", g.Err(), want)
			expect("Context", context.Cause(g.Context()), want)
			expect("Check", g.Check(t.Context()), want)
			expect("Denial", g.Denial(), nil)
			if state != "suspended" {
				expect("AwaitResume", g.AwaitResume(t.Context()), want)
			}
			ran := false
			expect("Do", g.Do(t.Context(), func(context.Context, *mortise.Grant) error {
				ran = true
				return nil
			}), want)
			if ran != (want == nil) {
				t.Errorf("Do ran its function: %v", ran)
			}
			switch state {
			case "suspended":
				s.Heal("a")
				expect("AwaitResume", g.AwaitResume(t.Context()), nil)
			case "released":
				expect("Release", g.Release(t.Context()), nil)
			default:
				expect("Release", g.Release(t.Context()), want)
			}
		})
	}
}

// The caller never sees a grant that is suspended before its scope starts, so the SDK must end it.
func TestSuspensionBeforeTheScopeStarts(t *testing.T) {
	for _, scope := range []string{"Do", "Campaign"} {
		inBubble(t, scope, func(t *testing.T, s *mortisetest.Server, rival *mortise.Client) {
			cfg, first := s.Config("b"), true
			cfg.MaxSuspend = maxSuspend
			cfg.Hook = func(context.Context, mortise.AcquireInfo) mortise.Trace {
				return mortise.Trace{Acquired: func(*mortise.Grant, time.Duration, error) {
					if first {
						first = false
						s.Suspend("b")
						time.AfterFunc(time.Second, func() { s.Heal("b") })
					}
				}}
			}
			c, err := mortise.Open(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close(t.Context())
			work := func(_ context.Context, g *mortise.Grant) error {
				if g.Err() != nil {
					t.Errorf("the work started with %v", g.Err())
				}
				return nil
			}
			lead := func(ctx context.Context, term *mortise.Term) error { return work(ctx, term.Grant()) }
			if scope == "Do" {
				requireReason(t, c.Do(t.Context(), "job", work), mortise.LostSuspended)
			} else if err := c.Campaign(t.Context(), mortise.Candidate{Name: "job", Lead: lead}); err != nil {
				t.Error(err)
			}
			mustLock(t, rival, "job")
		})
	}
}

func TestLocksAreNotReentrant(t *testing.T) {
	type acquire func(context.Context, *mortise.Client) (*mortise.Grant, error)
	lock := func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) { return c.Lock(ctx, "x") }
	try := func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) { return c.TryLock(ctx, "x") }
	read := func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) { return c.RLock(ctx, "x") }
	fast := func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) {
		return c.Lock(ctx, "x", fastTier)
	}
	take := func(n int) acquire {
		return func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) {
			return c.Acquire(ctx, "x", mortise.Permits{Take: n, Of: 3})
		}
	}
	for name, c := range map[string]struct {
		outer, inner acquire
		want         error
	}{
		"exclusive":        {lock, lock, mortise.ErrInvalid},
		"upgrade":          {read, lock, mortise.ErrInvalid},
		"downgrade":        {lock, read, mortise.ErrInvalid},
		"fast":             {fast, fast, mortise.ErrInvalid},
		"too many permits": {take(2), take(2), mortise.ErrHeld},
		"try":              {lock, try, mortise.ErrHeld},
		"shared":           {read, read, nil},
		"other tier":       {lock, fast, nil},
		"enough permits":   {take(2), take(1), nil},
	} {
		inBubble(t, name, func(t *testing.T, _ *mortisetest.Server, a *mortise.Client) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			g, err := c.outer(ctx, a)
			if err != nil {
				t.Fatal(err)
			}
			var detached context.Context
			err = g.Do(ctx, func(ctx context.Context, _ *mortise.Grant) error {
				detached = context.WithoutCancel(ctx)
				return a.Do(ctx, "between", func(ctx context.Context, _ *mortise.Grant) error {
					_, err := c.inner(ctx, a)
					return err
				})
			})
			if !errors.Is(err, c.want) || err != nil && !strings.Contains(err.Error(), "not reentrant") {
				t.Errorf("got %v, want %v", err, c.want)
			}
			if _, err := c.outer(detached, a); err != nil {
				t.Errorf("after the scope: %v", err)
			}
		})
	}
}

func TestCloseKeepsOnlyTheLocksOfScopes(t *testing.T) {
	for name, tier := range tiers {
		inBubble(t, name, func(t *testing.T, s *mortisetest.Server, a *mortise.Client) {
			rival, bare, waited := s.Client("b"), mustLock(t, a, "bare", tier), make(chan error, 1)
			mustLock(t, rival, "busy", tier)
			go func() {
				_, err := a.Lock(t.Context(), "busy", tier)
				waited <- err
			}()
			synctest.Wait()
			err := a.Do(t.Context(), "job", func(ctx context.Context, g *mortise.Grant) error {
				go a.Close(t.Context())
				<-ctx.Done()
				synctest.Wait()
				if len(waited) == 0 || !errors.Is(<-waited, mortise.ErrSessionEnded) {
					t.Error("the wait has not failed")
				}
				if _, err := rival.TryLock(t.Context(), "bare", tier); err != nil || bare.Err() == nil {
					t.Errorf("the bare grant has %v, and its rival %v", bare.Err(), err)
				}
				if g.Do(ctx, func(context.Context, *mortise.Grant) error { return nil }) == nil {
					t.Error("a scope started")
				}
				time.Sleep(time.Minute)
				if _, err := rival.TryLock(t.Context(), "job", tier); !errors.Is(err, mortise.ErrHeld) {
					t.Errorf("the rival of the running scope got %v", err)
				}
				return nil
			}, tier)
			if err != nil {
				t.Error(err)
			}
		})
	}
}

func TestLimitHoldsInAnOutage(t *testing.T) {
	for name, tier := range tiers {
		inBubble(t, name, func(t *testing.T, s *mortisetest.Server, a *mortise.Client) {
			const limit = 4 * time.Second
			rival := s.Client("b")
			mustLock(t, rival, "second", tier)
			time.AfterFunc(time.Second, func() { s.Partition("a") })
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			start := time.Now()
			_, err := a.LockAll(ctx, []string{"first", "second"}, tier)
			if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, mortise.ErrHeld) ||
				time.Since(start) != limit {
				t.Errorf("got %v after %v", err, time.Since(start))
			}
			s.Heal("a")
			mustLock(t, rival, "first", tier)
		})
	}
}

func TestLongestMaxHold(t *testing.T) {
	c := mortisetest.NewServer(t).Client("a")
	if err := mustLock(t, c, "job", fastTier, mortise.WithMaxHold(math.MaxInt64)).Err(); err != nil {
		t.Error(err)
	}
}
