//go:build system

package sets

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// Every name has a holder with the default TTL, and every tenth name has a waiter.
func TestChangeOfLimitForManyNames(t *testing.T) {
	const names, clients, workers, waiterEvery = 100_000, 40, 400, 10
	c, ctx := cluster.Start(t, 3), e2e.Within(t, 5*time.Minute)
	admin := e2e.Locks(t, c.Endpoints()[0])
	setLimit := func(limit uint32) {
		start := time.Now()
		e2e.Must(admin.SetLimit(ctx, &lockv1.SetLimitRequest{Name: "export/*", Limit: &limit, Reason: "test"}))(t)
		e2e.Figure(t, "the change to %d took %v", limit, time.Since(start).Round(time.Millisecond))
	}
	setLimit(1)
	var sdks []*mortise.Client
	for range clients {
		sdks = append(sdks, e2e.OpenWith(t, mortise.Config{Endpoints: c.Endpoints()}))
	}
	acquire := func(i, client int, opts ...mortise.AcquireOption) *mortise.Grant {
		// The limit that the callers pass differs from every value of the setting.
		g, err := sdks[client%clients].Acquire(ctx, fmt.Sprint("export/", i), mortise.Permits{Take: 1, Of: 9}, opts...)
		if err != nil {
			t.Errorf("name %d: %v", i, err)
		}
		return g
	}
	held := make([]*mortise.Grant, names+names/waiterEvery)
	var wg, queued sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < names && !t.Failed(); i += workers {
				held[i] = acquire(i, w)
			}
		})
	}
	wg.Wait()
	var admitted atomic.Int64
	for i := range names / waiterEvery {
		queued.Add(1)
		wg.Go(func() {
			done := sync.OnceFunc(queued.Done)
			defer done()
			held[names+i] = acquire(i*waiterEvery, i+1, mortise.WithOnQueued(func(mortise.Queued) { done() }))
			admitted.Add(1)
		})
	}
	queued.Wait()
	setLimit(0)
	if n := admitted.Load(); n != 0 || t.Failed() {
		t.Fatalf("%d waiters were admitted above the limit", n)
	}
	setLimit(2)
	wg.Wait()
	e2e.Pause(ctx, lockv1.DefaultTTL)
	for _, g := range held {
		if g != nil && g.Err() != nil {
			t.Fatalf("%s: %v", g.Name(), g.Err())
		}
	}
}

func TestPauseIsNotReportedToOtherModes(t *testing.T) {
	c := cluster.Start(t, 1)
	locks := e2e.Locks(t, c.Endpoints()[0])
	ctx, session := t.Context(), e2e.OpenUnarySession(t, locks)
	e2e.Must(locks.SetLimit(ctx, &lockv1.SetLimitRequest{Name: "jobs/*", Limit: new(uint32(0)), Reason: "test"}))(t)
	cron := &lockv1.AcquireRequest{SessionId: session, Name: "jobs/cron",
		Options: &lockv1.HoldOptions{MinHoldMs: 600_000}}
	grant := e2e.Must(locks.Acquire(ctx, cron))(t)
	e2e.Must(locks.Release(ctx, &lockv1.ReleaseRequest{Name: cron.Name, Token: grant.Token}))(t)
	if r := e2e.Must(locks.Acquire(ctx, cron))(t); r.Granted || r.Paused != "" {
		t.Errorf("an exclusive acquire in a minimum hold got %v, want a busy lock without a pause", r)
	}
	counted := &lockv1.AcquireRequest{SessionId: session, Name: "jobs/other", Mode: lockv1.Mode_MODE_COUNTED}
	if r := e2e.Must(locks.Acquire(ctx, counted))(t); r.Granted || r.Paused == "" {
		t.Errorf("a counted acquire got %v, want a pause", r)
	}
}
