//go:build system

package api

import (
	"context"
	"errors"
	"iter"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestElection passes the leadership between two candidates by resignation, forced release, revocation and the end of a
// campaign, while a third client observes.
func TestElection(t *testing.T) {
	dev, ctx := e2e.Shared.Use(t), e2e.Within(t, time.Minute)
	const name = "election/controller"
	observer := e2e.Open(t, "observer", time.Minute, dev.GRPC)
	observe, stop := iter.Pull2(observer.Observe(ctx, name))
	defer stop()
	if l, err, _ := observe(); err != nil || l != (mortise.Leader{}) {
		t.Fatalf("before the election: %v, %v", l, err)
	}

	type term struct {
		*mortise.Term
		ctx    context.Context
		finish chan error
	}
	terms, stuck := make(chan term), make(chan mortise.Token, 8)
	campaign := func(ctx context.Context, client string) <-chan error {
		c, done := e2e.Open(t, client, time.Minute, dev.GRPC), make(chan error, 1)
		go func() {
			done <- c.Campaign(ctx, mortise.Candidate{Name: name, Value: client + ":443",
				StepDownGrace: 50 * time.Millisecond, OnStuck: func(t *mortise.Term) { stuck <- t.Token() },
				Lead: func(ctx context.Context, t *mortise.Term) error {
					finish := make(chan error)
					terms <- term{t, ctx, finish}
					return <-finish
				}})
		}()
		return done
	}
	// elected waits until the client leads, the observer knows it, and the given number of candidates wait.
	elected := func(client string, waiters int) (next term) {
		t.Helper()
		select {
		case next = <-terms:
		case <-ctx.Done():
			t.Fatalf("%s was not elected", client)
		}
		l, err, _ := observe()
		if want := (mortise.Leader{ClientName: client, Value: client + ":443", Token: next.Token()}); l != want {
			t.Fatalf("observed %v, %v; want %v", l, err, want)
		}
		e2e.AwaitWaiters(t, dev.HTTP, name, waiters)
		return next
	}
	aCtx, stopA := context.WithCancel(ctx)
	defer stopA()
	aDone := campaign(aCtx, "a")
	a := elected("a", 0)
	bDone := campaign(ctx, "b")
	e2e.AwaitWaiters(t, dev.HTTP, name, 1)

	a.Resign()
	if token := <-stuck; token != a.Token() || !errors.Is(context.Cause(a.ctx), mortise.ErrResigned) {
		t.Errorf("after Resign: stuck term %d, cause %v", token, context.Cause(a.ctx))
	}
	if err := a.Grant().Check(ctx); err != nil {
		t.Errorf("the lock must be held until Lead returns: %v", err)
	}
	a.finish <- nil
	b := elected("b", 1)

	e2e.Call(t, dev.HTTP, "ForceRelease", e2e.Object{"name": name, "reason": "test"})
	<-b.ctx.Done()
	b.finish <- b.ctx.Err()
	a = elected("a", 1)

	// The revocation of a waiting candidate's session does not end its campaign.
	queued := e2e.Describe(t, dev.HTTP, name)["queue"].([]any)[0].(map[string]any)
	e2e.Call(t, dev.HTTP, "RevokeSession", e2e.Object{"id": queued["session"], "reason": "test"})
	e2e.AwaitWaiters(t, dev.HTTP, name, 1)
	stopA()
	a.finish <- nil
	b = elected("b", 0)
	failure := errors.New("the controller failed")
	b.finish <- failure
	if errA, errB := <-aDone, <-bDone; !errors.Is(errA, context.Canceled) || !errors.Is(errB, failure) {
		t.Errorf("the campaigns returned %v and %v", errA, errB)
	}
	if l, err, _ := observe(); err != nil || l != (mortise.Leader{}) {
		t.Errorf("after the election: %v, %v", l, err)
	}
	go observer.Close(ctx)
	if _, err, _ := observe(); !errors.Is(err, mortise.ErrSessionEnded) {
		t.Errorf("after Close: %v", err)
	}
}
