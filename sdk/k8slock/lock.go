// Package k8slock lets the leader election of client-go use a Mortise lock instead of a Lease object, so that a
// controller has one leader across Kubernetes clusters. Pass a [Lock] as LeaderElectionConfig.Lock, or as the option
// LeaderElectionResourceLockInterface of controller-runtime.
//
// A leader continues for up to LeaseDuration after its last successful renewal. The lock is therefore acquired with
// that lock-delay, and a crashed leader is replaced after the session's TTL plus LeaseDuration, which must be 1 to
// 60 s. If the election loop stops renewing while the process runs, the lock is released after LeaseDuration.
//
// After a process pause, client-go does not notice for up to RenewDeadline that it has lost the lock. Wrap the work in
// [Lock.Lead] to stop it at once, and pass the grant's fencing token to the resources that it writes.
package k8slock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	mortise "github.com/mortise-lock/mortise/sdk"
)

const maxLeaseDuration = time.Minute // the longest lock-delay

var resource = schema.GroupResource{Group: "mortise", Resource: "locks"}

// Lock implements resourcelock.Interface for one election loop. Its methods are safe for concurrent use.
type Lock struct {
	client         *mortise.Client
	name, identity string

	mu     sync.Mutex
	grant  *mortise.Grant // of the current or latest term; it may have ended
	idle   *time.Timer    // releases grant
	refuse time.Time      // no term starts before this time
}

var _ resourcelock.Interface = (*Lock)(nil)

// New returns the lock of an election. identity names this replica, and must be unique and not empty. Other clients see
// it as the value of the hold. Stop the leader's work before closing the client, which frees the lock at once.
func New(client *mortise.Client, name, identity string) *Lock {
	return &Lock{client: client, name: name, identity: identity}
}

// Grant returns the hold of the current term, which has the fencing token and signals a loss, or nil if this replica
// does not hold the lock.
func (l *Lock) Grant() *mortise.Grant {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.grant == nil || l.grant.Err() != nil {
		return nil
	}
	return l.grant
}

// Lead returns an OnStartedLeading callback that runs work with the term's grant. Its context also ends when the lock
// is lost. If that has already happened, work does not run.
func (l *Lock) Lead(work func(context.Context, *mortise.Grant)) func(context.Context) {
	return func(ctx context.Context) {
		g := l.Grant()
		if g == nil {
			return
		}
		ctx, cancel := context.WithCancelCause(ctx)
		context.AfterFunc(g.Context(), func() { cancel(g.Err()) }) // work may return and leave goroutines that use ctx
		work(ctx, g)
	}
}

// Get returns a record of the holder, or a NotFound error if there is none. Its LeaderTransitions is always 0.
func (l *Lock) Get(ctx context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	info, err := l.client.Describe(ctx, l.name)
	if err != nil {
		return nil, nil, err
	}
	if len(info.Holders) == 0 {
		return nil, nil, apierrors.NewNotFound(resource, l.name)
	}
	// The service decides when a hold ends. The raw record changes with every read, so that the loop never does.
	now, h := time.Now(), info.Holders[0]
	if g := l.Grant(); h.Value == l.identity && (g == nil || g.Token() != h.Token) {
		h.Value += " (earlier term)" // the loop would take its own identity for leadership
	}
	return &resourcelock.LeaderElectionRecord{
		HolderIdentity:       h.Value,
		LeaseDurationSeconds: int(maxLeaseDuration.Seconds()),
		AcquireTime:          metav1.NewTime(now.Add(-h.HeldFor)),
		RenewTime:            metav1.NewTime(now),
	}, fmt.Appendf(nil, "%d %d", h.Token, now.UnixNano()), nil
}

// Create is like Update.
func (l *Lock) Create(ctx context.Context, r resourcelock.LeaderElectionRecord) error {
	return l.Update(ctx, r)
}

// Update acquires the lock if this replica does not hold it, and returns a Conflict error if it is busy. Otherwise it
// confirms the hold, without a network call. A record without a holder releases the lock.
func (l *Lock) Update(ctx context.Context, r resourcelock.LeaderElectionRecord) error {
	if r.HolderIdentity == "" {
		return l.release(ctx)
	}
	lease := time.Duration(r.LeaseDurationSeconds) * time.Second
	if lease < time.Second || lease > maxLeaseDuration {
		return fmt.Errorf("%w: LeaseDuration must be 1s to %v (got %v)", mortise.ErrInvalid, maxLeaseDuration, lease)
	}
	lease = min(lease+time.Second, maxLeaseDuration) // the record has dropped a fraction of a second
	if held, err := l.renew(lease); held || err != nil {
		return err
	}
	g, err := l.client.TryLock(ctx, l.name, mortise.WithValue(l.identity), mortise.WithLockDelay(lease))
	if errors.Is(err, mortise.ErrHeld) {
		return apierrors.NewConflict(resource, l.name, err)
	}
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.grant = g
	// A release that fails is retried by the client, and a lost grant needs none.
	l.idle = time.AfterFunc(lease, func() { _ = g.Release(context.Background()) })
	return nil
}

// renew reports whether the term continues, and if so postpones its release.
func (l *Lock) renew(lease time.Duration) (held bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.grant != nil {
		if l.grant.Err() == nil && l.idle.Stop() {
			l.idle.Reset(lease)
			return true, nil
		}
		// The loop must see failures until it ends its term. It would take a new grant for a renewal of the lost one.
		l.grant, l.refuse = nil, time.Now().Add(lease)
	}
	if time.Now().Before(l.refuse) {
		return false, fmt.Errorf("%w: the term of %s has ended", mortise.ErrNotHeld, l.name)
	}
	return false, nil
}

// release ends the current term. After a loss it leaves the lock-delay running, because the loop releases before it
// stops the leader's work.
func (l *Lock) release(ctx context.Context) error {
	l.mu.Lock()
	g := l.grant
	if g == nil || g.Err() != nil {
		l.mu.Unlock()
		return nil
	}
	l.grant = nil
	l.idle.Stop()
	l.mu.Unlock()
	return g.Release(ctx)
}

// RecordEvent does nothing, because the lock is not a Kubernetes object.
func (*Lock) RecordEvent(string) {}

// Identity returns the identity of this replica.
func (l *Lock) Identity() string { return l.identity }

// Describe returns the lock's name.
func (l *Lock) Describe() string { return l.name }
