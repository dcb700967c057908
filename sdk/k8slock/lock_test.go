package k8slock

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

func record(identity string, seconds int) resourcelock.LeaderElectionRecord {
	return resourcelock.LeaderElectionRecord{HolderIdentity: identity, LeaseDurationSeconds: seconds}
}

func TestLostTermDoesNotContinueWithANewGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		a, b := New(server.Client("a"), "leader", "a"), New(server.Client("b"), "leader", "b")
		if _, _, err := a.Get(ctx); !apierrors.IsNotFound(err) {
			t.Fatalf("Get of a free lock: %v", err)
		}
		if err := a.Create(ctx, record("a", 60)); err != nil {
			t.Fatal(err)
		}
		if r, _, err := b.Get(ctx); err != nil || r.HolderIdentity != "a" {
			t.Fatalf("Get: %v, %v", r, err)
		}
		if err := b.Update(ctx, record("b", 60)); !apierrors.IsConflict(err) {
			t.Fatalf("Update of a busy lock: %v", err)
		}
		a.Lead(func(ctx context.Context, _ *mortise.Grant) {
			server.ForceRelease("leader")
			<-ctx.Done()
		})(ctx)
		for range 2 {
			if err := a.Update(ctx, record("a", 60)); !errors.Is(err, mortise.ErrNotHeld) {
				t.Fatalf("Update after the loss: %v", err)
			}
		}
		if err := b.Create(ctx, record("b", 60)); err != nil {
			t.Fatal(err)
		}
	})
}

// With the option Recovery of client-go 0.38, the loop keeps calling Update after "stopped leading". It takes a success
// for a renewal, and does not start the leader's work again. The test makes the calls of that version.
func TestRecoveryTakesNoNewGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		a, b := New(server.Client("a"), "leader", "a"), New(server.Client("b"), "leader", "b")
		if err := a.Create(ctx, record("a", 60)); err != nil {
			t.Fatal(err)
		}
		a.Lead(func(ctx context.Context, _ *mortise.Grant) {
			server.ForceRelease("leader")
			<-ctx.Done()
		})(ctx)
		a.RecordEvent(stoppedLeading)
		if err := a.Update(ctx, record("a", 60)); !apierrors.IsConflict(err) {
			t.Errorf("Update after the term: %v", err)
		}
		if _, _, err := a.Get(ctx); !apierrors.IsNotFound(err) {
			t.Errorf("Get, which must end the recovery: %v", err)
		}
		if err := b.Create(ctx, record("b", 60)); err != nil {
			t.Error(err)
		}
	})
}

// With Recovery, "stopped leading" precedes the calls of ReleaseOnCancel.
func TestReleaseAfterTheEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := mortisetest.NewServer(t)
		a, b := New(server.Client("a"), "leader", "a"), New(server.Client("b"), "leader", "b")
		if err := a.Create(t.Context(), record("a", 60)); err != nil {
			t.Fatal(err)
		}
		a.RecordEvent(stoppedLeading)
		if r, _, err := a.Get(t.Context()); err != nil || r.HolderIdentity == "a" {
			t.Errorf("Get by a new loop: %v, %v", r, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if r, _, err := a.Get(ctx); err != nil || r.HolderIdentity != "a" {
			t.Fatalf("Get before the release: %v, %v", r, err)
		}
		if err := a.Update(ctx, record("", 1)); err != nil {
			t.Fatal(err)
		}
		if err := b.Create(ctx, record("b", 60)); err != nil {
			t.Error(err)
		}
	})
}

// The loop's IsLeader compares identities, and a restarted pod of a StatefulSet has that of its predecessor.
func TestHoldOfAPredecessorIsNotOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		old, restarted := New(server.Client("old"), "leader", "a"), New(server.Client("restarted"), "leader", "a")
		if err := old.Create(ctx, record("a", 60)); err != nil {
			t.Fatal(err)
		}
		for l, own := range map[*Lock]bool{old: true, restarted: false} {
			if r, _, err := l.Get(ctx); err != nil || (r.HolderIdentity == "a") != own {
				t.Errorf("Get by a replica that holds the lock (%t): %v, %v", own, r, err)
			}
		}
	})
}

func TestLockIsReleasedWhenTheLoopStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		if err := New(server.Client("a"), "leader", "a").Create(ctx, record("a", 1)); err != nil {
			t.Fatal(err)
		}
		if _, err := server.Client("b").Lock(ctx, "leader"); err != nil {
			t.Fatal(err)
		}
	})
}
