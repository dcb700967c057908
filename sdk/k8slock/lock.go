// Package k8slock lets the leader election of client-go use a Mortise lock instead of a Lease object, so that a
// controller has one leader across Kubernetes clusters. Pass a [Lock] as LeaderElectionConfig.Lock, or as the option
// LeaderElectionResourceLockInterface of controller-runtime. Coordinated leader election is not supported.
//
// As with a Lease, a leader keeps leading through an outage that is shorter than RenewDeadline. No other replica leads
// until LeaseDuration has passed since the leader's last renewal, unless the leader steps down with ReleaseOnCancel.
// LeaseDuration must be 1 s to 9 min. A term that has ended never resumes, so with client-go's option Recovery, Run
// returns as soon as the service is reachable again.
//
// The lock uses a session of its own, whose TTL is LeaseDuration plus the time between two renewals and a margin. The
// TTL is 26 s for the usual LeaseDuration of 15 s, and never exceeds LeaseDuration by more than 5% plus 11 s. A crashed
// leader is replaced within that TTL, even if the leader restarts with the same identity. If the client has a max_ttl
// quota, the quota must allow that TTL.
//
// After a process pause, client-go does not notice for up to RenewDeadline that it has lost the lock. Wrap the work in
// [Lock.Lead] so that the work stops at once, and pass the grant's fencing token to the resources that the work writes.
package k8slock

import (
	"cmp"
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

// maxLeaseDuration keeps the result of sessionTTL within mortise.MaxSessionTTL.
const maxLeaseDuration = 9 * time.Minute

// stoppedLeading is the event that the election loop records when it no longer renews.
const stoppedLeading = "stopped leading"

var resource = schema.GroupResource{Group: "mortise", Resource: "locks"}

var errNoTerm = errors.New("this replica does not lead")

// sessionTTL returns a TTL with which a healthy grant always has at least lease left. The terms allow for the client's
// margin, for the interval of its renewals (a third of the TTL, and at most 10 s), and for their latency.
func sessionTTL(lease time.Duration) time.Duration {
	return lease + lease/20 + min(lease*6/10, 10*time.Second) + time.Second
}

// Lock implements resourcelock.Interface for one election loop at a time. Grant and Lead are safe for concurrent use.
type Lock struct {
	client         *mortise.Client
	name, identity string

	// Only the election loop uses these.
	session *mortise.Session
	ttl     time.Duration // of session
	// cancelled is a term that was healthy when the loop stopped, until the next write. With the option Recovery, the
	// loop releases the lock only after it has stopped.
	cancelled *term

	mu sync.Mutex
	// term is set while the loop believes that it leads. If the term ends first, it stays set and fails the loop's
	// renewals, because the loop would take a new grant for a renewal of the lost one.
	term *term
}

var _ resourcelock.Interface = (*Lock)(nil)

// New returns the lock of an election. identity names this replica, and must be unique and not empty. Other clients see
// it as the value of the hold.
//
// Closing the client ends a term, but does not free its lock early. Without ReleaseOnCancel, Close therefore waits for
// up to LeaseDuration, or until its context ends.
func New(client *mortise.Client, name, identity string) *Lock {
	return &Lock{client: client, name: name, identity: identity}
}

func (l *Lock) currentTerm() *term {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.term
}

func (l *Lock) swapTerm(next *term) (previous *term) {
	l.mu.Lock()
	defer l.mu.Unlock()
	previous, l.term = l.term, next
	return previous
}

// Grant returns the hold of the current term, which has the fencing token and signals a loss, or nil if this replica
// does not lead.
func (l *Lock) Grant() *mortise.Grant {
	if t := l.currentTerm(); t != nil && t.err() == nil {
		return t.grant
	}
	return nil
}

// Lead returns an OnStartedLeading callback that runs work with the term's grant. Its context also ends with the term,
// and reads the clock like that of [mortise.Grant.Context]. If the term has already ended, work does not run.
// ReleaseOnCancel frees the lock only after work has returned, or after LeaseDuration.
func (l *Lock) Lead(work func(context.Context, *mortise.Grant)) func(context.Context) {
	return func(ctx context.Context) {
		if t := l.currentTerm(); t != nil && ctx.Err() == nil {
			t.run(ctx, work)
		}
	}
}

// Get returns a record of the holder, or a NotFound error if there is none. Its LeaderTransitions is always 0.
func (l *Lock) Get(ctx context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	h, err := l.holder(ctx)
	if err != nil {
		return nil, nil, err
	}
	// The service decides when a hold ends. The raw record changes with every read, so that the loop never does.
	now := time.Now()
	return &resourcelock.LeaderElectionRecord{
		HolderIdentity:       h.Value,
		LeaseDurationSeconds: int(maxLeaseDuration.Seconds()),
		AcquireTime:          metav1.NewTime(now.Add(-h.HeldFor)),
		RenewTime:            metav1.NewTime(now),
	}, fmt.Appendf(nil, "%d %d", h.Token, now.UnixNano()), nil
}

func (l *Lock) holder(ctx context.Context) (mortise.Holder, error) {
	// With ReleaseOnCancel, a loop that failed to renew reads the record before it stops the leader's work. A remote
	// call could delay that beyond LeaseDuration.
	if t := l.currentTerm(); t != nil && t.err() == nil {
		return t.holder(l.identity), nil
	}
	// The read before a release has a deadline, unlike those of a new loop that waits to lead.
	if _, releasing := ctx.Deadline(); releasing && l.cancelled != nil && l.cancelled.grant.Err() == nil {
		return l.cancelled.holder(l.identity), nil
	}
	info, err := l.client.Describe(ctx, l.name)
	if err != nil {
		return mortise.Holder{}, err
	}
	if len(info.Holders) == 0 {
		return mortise.Holder{}, apierrors.NewNotFound(resource, l.name)
	}
	h := info.Holders[0]
	if h.Value == l.identity {
		h.Value += " (earlier term)" // the loop would take its own identity for leadership
	}
	return h, nil
}

// Update renews the term. It succeeds once the hold is certain to last for the lease duration. A record without a
// holder releases the lock. If this replica does not lead, Update returns a Conflict error and acquires nothing,
// because the loop would take a new grant for a renewal, and would not start the leader's work.
func (l *Lock) Update(ctx context.Context, r resourcelock.LeaderElectionRecord) error {
	t, cancelled := l.currentTerm(), l.cancelled
	l.cancelled = nil
	switch {
	case r.HolderIdentity == "":
		if t = cmp.Or(t, cancelled); t == nil {
			return nil
		}
		return t.release(ctx)
	case t == nil:
		return apierrors.NewConflict(resource, l.name, errNoTerm)
	}
	return t.renew(ctx)
}

// Create acquires the lock, and returns a Conflict error if it is busy. During a term, it is like Update.
func (l *Lock) Create(ctx context.Context, r resourcelock.LeaderElectionRecord) error {
	if r.HolderIdentity == "" || l.currentTerm() != nil {
		return l.Update(ctx, r)
	}
	l.cancelled = nil
	lease := time.Duration(r.LeaseDurationSeconds) * time.Second
	if lease < time.Second || lease > maxLeaseDuration {
		return fmt.Errorf("%w: LeaseDuration must be 1s to %v (got %v)", mortise.ErrInvalid, maxLeaseDuration, lease)
	}
	g, err := l.tryLock(ctx, sessionTTL(lease))
	if errors.Is(err, mortise.ErrHeld) {
		return apierrors.NewConflict(resource, l.name, err)
	}
	if err != nil {
		return err
	}
	t, err := startTerm(g, lease)
	if err != nil {
		return err
	}
	if err := t.renew(ctx); err != nil {
		t.free()
		return err
	}
	l.swapTerm(t)
	return nil
}

func (l *Lock) tryLock(ctx context.Context, ttl time.Duration) (*mortise.Grant, error) {
	if l.session == nil || l.session.Err() != nil || l.ttl != ttl {
		s, err := l.client.NewSession(ctx, mortise.WithTTL(ttl)) // closed with the client
		if err != nil {
			return nil, err
		}
		l.session, l.ttl = s, ttl
	}
	// client-go cannot pause a leader, so the client's default for suspension must not apply.
	g, err := l.session.TryLock(ctx, l.name, mortise.WithValue(l.identity), mortise.WithMaxSuspend(0))
	if errors.Is(err, mortise.ErrSessionEnded) {
		l.session = nil // a copy of the process may have used or closed the session, which then has no Err
	}
	return g, err
}

// RecordEvent notes the end of a term. It publishes nothing, because the lock is not a Kubernetes object.
func (l *Lock) RecordEvent(event string) {
	if event != stoppedLeading {
		return
	}
	if t := l.swapTerm(nil); t != nil {
		if t.err() == nil && t.confirmed() {
			l.cancelled = t
		}
		t.stop()
	}
}

// Identity returns the identity of this replica.
func (l *Lock) Identity() string { return l.identity }

// Describe returns the lock's name.
func (l *Lock) Describe() string { return l.name }
