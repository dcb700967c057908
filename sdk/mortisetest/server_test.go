package mortisetest_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// contest is a lock that client "a" holds and client "b" waits for.
type contest struct {
	*mortisetest.Server
	a     *mortise.Client
	grant *mortise.Grant
	next  chan *mortise.Grant
}

func newContest(t *testing.T, opts ...mortise.AcquireOption) *contest {
	s := mortisetest.NewServer(t)
	c := &contest{Server: s, a: s.Client("a"), next: make(chan *mortise.Grant, 1)}
	var err error
	c.grant, err = c.a.Lock(t.Context(), "job", opts...)
	if err != nil {
		t.Fatal(err)
	}
	b, queued := s.Client("b"), make(chan struct{}, 1)
	go func() {
		g, _ := b.Lock(t.Context(), "job", append(opts, mortise.WithOnQueued(func(mortise.Queued) {
			queued <- struct{}{}
		}))...)
		c.next <- g
	}()
	<-queued
	return c
}

// requireLost checks the reason of the loss, and that the client remains usable.
func (c *contest) requireLost(t *testing.T, want mortise.LostReason) {
	t.Helper()
	if lost, ok := errors.AsType[*mortise.LostError](c.grant.Err()); !ok || lost.Reason != want {
		t.Fatalf("got %v, want %q", c.grant.Err(), want)
	}
	if _, err := c.a.TryLock(t.Context(), "other"); err != nil {
		t.Fatal(err)
	}
}

// TestFaults runs each fault in both tiers, on the real clock and in a bubble.
func TestFaults(t *testing.T) {
	for fault, inject := range map[string]func(*testing.T, *contest){
		"Expire": func(t *testing.T, c *contest) {
			c.Expire("a")
			c.requireLost(t, mortise.LostDeadline)
			<-c.next
		},
		"Freeze": func(t *testing.T, c *contest) {
			c.Freeze("a")
			if next := <-c.next; c.grant.Err() != nil || next.Fenced() && next.Token() <= c.grant.Token() {
				t.Fatalf("frozen holder: %v; token %d after %d", c.grant.Err(), next.Token(), c.grant.Token())
			}
			c.Thaw("a")
			c.requireLost(t, mortise.LostDeadline)
		},
	} {
		for _, tier := range []mortise.Tier{mortise.Strict, mortise.Fast} {
			test := func(t *testing.T) { inject(t, newContest(t, mortise.WithTier(tier))) }
			t.Run(fault+"/"+tier.String()+"/real", test)
			t.Run(fault+"/"+tier.String()+"/bubble", func(t *testing.T) { synctest.Test(t, test) })
		}
	}
}

func TestExpireWakesBlockedGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContest(t, mortise.WithLockDelay(time.Minute))
		done, start := c.grant.Context().Done(), time.Now()
		c.Expire("a")
		<-done
		if time.Since(start) > 0 {
			t.Errorf("Done was closed after %v", time.Since(start))
		}
		<-c.next
		if time.Since(start) < time.Minute {
			t.Errorf("granted after %v, within the lock-delay", time.Since(start))
		}
	})
}

func TestFreezeLastsUntilThaw(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContest(t)
		c.Freeze("a")
		time.Sleep(time.Minute)
		if c.grant.Err() != nil {
			t.Error(c.grant.Err())
		}
	})
}

func TestPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContest(t)
		c.Partition("a")
		time.Sleep(mortise.DefaultSessionTTL / 3)
		c.Heal("a")
		time.Sleep(time.Minute)
		if c.grant.Err() != nil {
			t.Fatalf("after a short partition: %v", c.grant.Err())
		}
		c.Partition("a")
		<-c.next
		if c.grant.Err() == nil {
			t.Fatal("the lock has two holders")
		}
		c.Heal("a")
		c.requireLost(t, mortise.LostDeadline)
	})
}

func TestForceRelease(t *testing.T) {
	c := newContest(t)
	c.ForceRelease("job")
	<-c.grant.Context().Done()
	c.requireLost(t, mortise.LostForced)
	_, err := c.a.TryLock(t.Context(), "job")
	if held, ok := errors.AsType[*mortise.HeldError](err); !ok || held.Holder.ClientName != "b" {
		t.Errorf("got %v, want a lock held by b", err)
	}
}

func TestMinimumHoldAndList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, start := newContest(t, mortise.WithMinHold(time.Minute)), time.Now()
		c.grant.Release(t.Context())
		var locks []mortise.LockInfo
		for info, err := range c.a.List(t.Context(), "j") {
			if err != nil {
				t.Fatal(err)
			}
			locks = append(locks, info)
		}
		if len(locks) != 1 || locks[0].Waiters != 1 || locks[0].DelayRemaining != time.Minute {
			t.Errorf("listed %+v", locks)
		}
		next := <-c.next
		if time.Since(start) < time.Minute {
			t.Errorf("granted after %v, within the minimum hold", time.Since(start))
		}
		next.Release(t.Context())
		c.ForceRelease("job")
		if _, err := c.a.TryLock(t.Context(), "job"); err != nil {
			t.Errorf("after a forced release: %v", err)
		}
	})
}

func TestElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mortisetest.NewServer(t)
		for _, name := range []string{"a", "b"} {
			go s.Client(name).Campaign(t.Context(), mortise.Candidate{Name: "leader", Value: name + ":80",
				Lead: func(ctx context.Context, _ *mortise.Term) error {
					<-ctx.Done()
					return nil
				}})
			synctest.Wait()
		}
		next, stop := iter.Pull2(s.Client("observer").Observe(t.Context(), "leader"))
		defer stop()
		for _, want := range []string{"a", "b", "a"} {
			if leader, err, _ := next(); err != nil || leader.Value != want+":80" {
				t.Fatalf("got %+v, %v, want %s", leader, err, want)
			}
			time.AfterFunc(time.Minute, func() { s.Expire(want) })
		}
	})
}

// The other locks keep the tag of the lost one renewed.
func TestDeadlineStopsAtALoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContest(t)
		if _, err := c.a.LockAll(t.Context(), strings.Split("abcdefghijklmnop", "")); err != nil {
			t.Fatal(err)
		}
		c.ForceRelease("job")
		<-c.grant.Context().Done()
		lostAt := time.Now()
		time.Sleep(time.Minute)
		if late := c.grant.Deadline().Sub(lostAt); late != 0 {
			t.Errorf("the deadline is %v after the loss", late)
		}
	})
}

func TestConnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if err := mortisetest.NewServer(t).Client("a").Connect(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestSetLimit(t *testing.T) {
	inBubble(t, "export", func(t *testing.T, s *mortisetest.Server, c *mortise.Client) {
		try := func(p mortise.Permits) error { return errorOf(c.TryAcquire(t.Context(), "export", p)) }
		err := try(mortise.Permits{Take: 1})
		if !errors.Is(err, mortise.ErrInvalid) || mortise.Reason(err) != "NO_LIMIT" {
			t.Errorf("without a limit: %v", err)
		}
		s.SetLimit("export", 3)
		wantError(t, try(mortise.Permits{Take: 4}), mortise.ErrInvalid)
		wantError(t, try(mortise.Permits{Take: 2}), nil)
		wantError(t, try(mortise.Permits{Take: 1, Of: 1}), nil)
		wantError(t, try(mortise.Permits{Take: 1, Of: 9}), mortise.ErrHeld)
	})
}
