package mortise_test

import (
	"context"
	"errors"
	"io"
	"log"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// The work needs some time to stop after Close has cancelled its context. A rival waits for the lock meanwhile.
func TestCloseKeepsTheLockOfRunningWork(t *testing.T) {
	type runner func(context.Context, *mortise.Client, func(context.Context)) error
	do := func(opts ...mortise.AcquireOption) runner {
		return func(ctx context.Context, c *mortise.Client, work func(context.Context)) error {
			return c.Do(ctx, "x", func(ctx context.Context, _ *mortise.Grant) error { work(ctx); return nil }, opts...)
		}
	}
	campaign := func(ctx context.Context, c *mortise.Client, work func(context.Context)) error {
		return c.Campaign(ctx, mortise.Candidate{Name: "x", Lead: func(ctx context.Context, _ *mortise.Term) error {
			work(ctx)
			return nil
		}})
	}
	for name, test := range map[string]struct {
		run                runner
		tier               mortise.Tier
		stopping           time.Duration
		wantClose, wantRun error
	}{
		"Do":        {do(), mortise.Strict, 5 * time.Second, nil, nil},
		"slow Do":   {do(), mortise.Strict, time.Minute, mortise.ErrUnknown, nil},
		"fast tier": {do(mortise.WithTier(mortise.Fast)), mortise.Fast, time.Minute, mortise.ErrUnknown, nil},
		"Campaign":  {campaign, mortise.Strict, 5 * time.Second, nil, mortise.ErrSessionEnded},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, server := t.Context(), mortisetest.NewServer(t)
				c, rival := server.Client("c"), server.Client("rival")
				var finished atomic.Bool
				ran, closed := make(chan error, 1), make(chan error, 1)
				go func() {
					ran <- test.run(ctx, c, func(ctx context.Context) {
						go func() { closed <- c.Close(t.Context()) }()
						<-ctx.Done()
						time.Sleep(test.stopping)
						finished.Store(true)
					})
				}()
				time.Sleep(time.Second)
				if _, err := rival.Lock(ctx, "x", mortise.WithTier(test.tier)); err != nil || !finished.Load() {
					t.Errorf("the rival's acquire returned %v, and the work has finished: %t", err, finished.Load())
				}
				if err := <-closed; !errors.Is(err, test.wantClose) {
					t.Errorf("Close returned %v, want %v", err, test.wantClose)
				}
				if err := <-ran; !errors.Is(err, test.wantRun) {
					t.Errorf("the call returned %v, want %v", err, test.wantRun)
				}
			})
		})
	}
}

func TestNoWorkStartsAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mortisetest.NewServer(t).Client("c")
		g, err := c.TryLock(t.Context(), "x")
		if err := errors.Join(err, c.Close(t.Context())); err != nil {
			t.Fatal(err)
		}
		err = g.Do(t.Context(), func(context.Context, *mortise.Grant) error { panic("the function ran") })
		if !errors.Is(err, mortise.ErrNotHeld) {
			t.Errorf("got %v, want ErrNotHeld", err)
		}
	})
}

type panickingWriter struct{}

func (panickingWriter) Write([]byte) (int, error) { panic("logger") }

// flaky is a credential and a fast backend that panics while it is set.
type flaky struct{ atomic.Bool }

func (f *flaky) check() {
	if f.Load() {
		panic("flaky")
	}
}

func (f *flaky) Do(context.Context, fast.Op) (fast.Result, error) {
	f.check()
	return fast.Result{OK: true}, nil
}

func (f *flaky) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	f.check()
	return nil, nil
}

func (*flaky) RequireTransportSecurity() bool { return false }

func TestPanicsInCallbacksCostNoLock(t *testing.T) {
	log.SetOutput(io.Discard)
	defer log.SetOutput(os.Stderr)
	for _, tier := range []mortise.Tier{mortise.Strict, mortise.Fast} {
		synctest.Test(t, func(t *testing.T) {
			ctx, server, dependency := t.Context(), mortisetest.NewServer(t), new(flaky)
			cfg := server.Config("c")
			cfg.Credentials, cfg.FastBackend = dependency, dependency
			cfg.Logger = slog.New(slog.NewTextHandler(panickingWriter{}, nil))
			cfg.Hook = func(_ context.Context, info mortise.AcquireInfo) mortise.Trace {
				if info.Name == "hook" {
					panic("hook")
				}
				return mortise.Trace{
					Acquired: func(*mortise.Grant, time.Duration, error) { panic("Acquired") },
					Suspect:  func(mortise.Suspect) { panic("Suspect") },
					Ended:    func(time.Duration, error) { panic("Ended") },
				}
			}
			c, err := mortise.Open(ctx, cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close(ctx)
			var warned atomic.Bool
			grants, err := c.LockAll(ctx, []string{"hook", "trace"}, mortise.WithTier(tier),
				mortise.WithOnSuspect(func(mortise.Suspect) { warned.Store(true); panic("OnSuspect") }))
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait() // a fast grant can precede the opening of the session, until which a denial is final
			dependency.Store(true)
			server.Partition("c") // new connections need the credential
			server.Heal("c")
			time.Sleep(7200 * time.Millisecond) // just past the warning
			dependency.Store(false)
			time.Sleep(time.Minute)
			if err := grants.Release(ctx); err != nil || !warned.Load() {
				t.Errorf("%v tier: the release returned %v; warned: %t", tier, err, warned.Load())
			}
		})
	}
}
