package mortisetest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		web, worker, rival := server.Client("web").In("team"), server.Client("worker"), server.Client("rival")
		handle, err := web.Reserve(ctx, "job", 10*time.Second)
		wantError(t, err, nil)
		wantError(t, web.Close(ctx), nil)
		wantError(t, errorOf(rival.TryReserve(ctx, "team/job", time.Second)), mortise.ErrHeld)
		waited := make(chan error, 1)
		go func() { waited <- errorOf(rival.Lock(ctx, "team/job")) }()
		synctest.Wait()

		first, err := worker.In("team").Claim(ctx, handle)
		wantError(t, err, nil)
		wantError(t, first.ExtendReservation(ctx, 20*time.Second), nil)
		wantError(t, first.ExtendReservation(ctx, time.Second), nil)
		wantError(t, errorOf(rival.TryClaim(ctx, handle)), mortise.ErrHeld)

		time.AfterFunc(12*time.Second, func() { server.Expire("worker") })
		queued := 0
		second, err := rival.Claim(ctx, handle, mortise.WithOnQueued(func(mortise.Queued) { queued++ }))
		wantError(t, err, nil)
		if queued != 1 || second.Token() <= first.Token() {
			t.Errorf("got %d waits and token %d, want 1 and a token above %d", queued, second.Token(), first.Token())
		}
		wantError(t, first.EndReservation(ctx), mortise.ErrNotHeld)
		wantError(t, second.ExtendReservation(ctx, time.Minute), nil)
		<-time.After(10 * time.Second)
		wantError(t, errorOf(worker.TryClaim(ctx, handle)), mortise.ErrHeld)

		wantError(t, second.EndReservation(ctx), nil)
		wantError(t, second.EndReservation(ctx), nil)
		wantError(t, second.ExtendReservation(ctx, time.Minute), mortise.ErrReservationEnded)
		if len(waited) > 0 {
			t.Fatal("the waiter returned before the last claim was released")
		}
		wantError(t, second.Release(ctx), nil)
		wantError(t, <-waited, nil)
		wantError(t, errorOf(worker.Claim(ctx, handle)), mortise.ErrReservationEnded)
	})
}

func TestShowAndUnreserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), mortisetest.NewServer(t).Client("web").In("team")
		handle, err := c.Reserve(ctx, "job", time.Hour, mortise.WithValue("release 4.2"))
		wantError(t, err, nil)
		want := mortise.Reservation{Handle: handle, ClientName: "web", Remaining: time.Hour, Value: "release 4.2"}
		if info, err := c.Describe(ctx, "job"); info.Reservation == nil || *info.Reservation != want {
			t.Errorf("got %+v, %v, want %+v", info.Reservation, err, want)
		}
		var held *mortise.HeldError
		if _, err := c.TryLock(ctx, "job"); !errors.As(err, &held) || held.Reservation == nil ||
			*held.Reservation != want {
			t.Errorf("got %v, want the reservation", err)
		}
		wantError(t, errorOf(c.Lock(ctx, handle)), mortise.ErrInvalid)
		for _, want := range []bool{true, false} {
			if running, err := c.Unreserve(ctx, handle); running != want || err != nil {
				t.Errorf("got %t, %v, want %t", running, err, want)
			}
		}
		wantError(t, errorOf(c.TryLock(ctx, "job")), nil)
	})
}

func TestInvalidUseOfReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), mortisetest.NewServer(t).Client("worker")
		handle, err := c.Reserve(ctx, "team/job", time.Second)
		wantError(t, err, nil)
		wantError(t, errorOf(c.Reserve(ctx, "job", 0)), mortise.ErrInvalid)
		wantError(t, errorOf(c.In("tea").Claim(ctx, handle)), mortise.ErrInvalid)
		for _, o := range []mortise.AcquireOption{
			mortise.WithTier(mortise.Fast), mortise.WithLockDelay(time.Second), mortise.WithMinHold(time.Second),
		} {
			wantError(t, errorOf(c.Reserve(ctx, "job", time.Second, o)), mortise.ErrInvalid)
			wantError(t, errorOf(c.Claim(ctx, handle, o)), mortise.ErrInvalid)
		}
		g, err := c.Claim(ctx, handle)
		wantError(t, err, nil)
		nested := func(ctx context.Context, _ *mortise.Grant) error { return errorOf(c.Claim(ctx, handle)) }
		wantError(t, g.Do(ctx, nested), mortise.ErrInvalid)

		<-time.After(time.Second)
		wantError(t, errorOf(c.Claim(ctx, handle)), mortise.ErrReservationEnded)
		wantError(t, errorOf(c.Reserve(ctx, "team/job", time.Second)), nil)
		wantError(t, errorOf(c.Claim(ctx, handle)), mortise.ErrReservationEnded)
	})
}

func TestLiftMinHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), mortisetest.NewServer(t).Client("worker")
		run := func() *mortise.Grant {
			g, err := c.TryLock(ctx, "job", mortise.WithMinHold(time.Hour))
			wantError(t, err, nil)
			wantError(t, g.Release(ctx), nil)
			return g
		}
		failed := run()
		if running, err := failed.SetMinHold(ctx, 0); !running || err != nil {
			t.Fatalf("got %t, %v for a running minimum hold", running, err)
		}
		run()
		if running, err := failed.SetMinHold(ctx, 0); running || err != nil {
			t.Fatalf("got %t, %v during the successor's minimum hold", running, err)
		}
		wantError(t, errorOf(c.TryLock(ctx, "job")), mortise.ErrHeld)
	})
}

func TestReserveKeepsDeadlineInOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := mortisetest.NewServer(t)
		config := server.Config("web")
		config.Hook = func(context.Context, mortise.AcquireInfo) mortise.Trace {
			return mortise.Trace{Acquired: func(*mortise.Grant, time.Duration, error) { server.Partition("web") }}
		}
		web, err := mortise.Open(t.Context(), config)
		wantError(t, err, nil)
		defer web.Close(t.Context())
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		handle, err := web.Reserve(ctx, "job", time.Hour)
		wantError(t, err, nil)
		if took := time.Since(start); took > time.Second {
			t.Errorf("Reserve took %v, want at most 1s", took)
		}
		server.Heal("web")
		wantError(t, errorOf(server.Client("worker").Claim(t.Context(), handle)), nil)
	})
}
