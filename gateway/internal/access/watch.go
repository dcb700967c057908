package access

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// watch ends the context of a long request when the caller's credential stops being valid (A5). No goroutine waits
// between two checks, since a gateway has many thousands of streams.
type watch struct {
	guard  *Guard
	caller api.Caller
	method api.Method
	// rule is checked with each authentication.
	rule rule
	// ignoreExpiry restricts the checks to changes of the policy.
	ignoreExpiry bool

	ctx       context.Context
	cancel    context.CancelFunc
	principal atomic.Pointer[principal]
	failure   atomic.Pointer[error]

	mu         sync.Mutex
	unschedule func() // cancels the next check; nil if none was scheduled
}

// start makes the first check. The caller must call stop when the request ends.
func (w *watch) start(ctx context.Context) {
	w.ctx, w.cancel = context.WithCancel(ctx)
	w.verify()
}

// stop ends the watch and its context.
func (w *watch) stop() {
	w.cancel()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.unschedule != nil {
		w.unschedule()
	}
}

// err returns the reason why the watch ended the request, or nil.
func (w *watch) err() error {
	if err := w.failure.Load(); err != nil {
		return *err
	}
	return nil
}

var errIdentityChanged = status.Error(codes.Unavailable,
	"a new access policy changed the identity of this client; reconnect")

// verify checks the credential against the current policy, and ends the request or schedules the next check.
func (w *watch) verify() {
	s := w.guard.current.Load()
	p, err := s.authenticate(w.ctx, w.caller.Credential)
	if err == nil {
		err = w.rule.check(p.identity, nil).Err()
	}
	if err != nil {
		err = w.guard.audit.denied(w.caller, p, w.method.Name(), nil, err)
	} else if old := w.principal.Load(); old != nil && old.identity.Name != p.identity.Name {
		err = errIdentityChanged
	}
	if err != nil {
		w.failure.Store(&err)
		w.cancel()
		return
	}
	w.principal.Store(&p)
	w.schedule(s.replaced, p.recheckAt)
}

// schedule calls verify when the policy is replaced, or at recheckAt unless that is zero.
func (w *watch) schedule(replaced context.Context, recheckAt time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil {
		return
	}
	due, cancel := replaced, func() {}
	if !recheckAt.IsZero() && !w.ignoreExpiry {
		due, cancel = context.WithDeadline(replaced, recheckAt)
	}
	stop := context.AfterFunc(due, func() {
		if w.ctx.Err() == nil {
			w.verify()
		}
	})
	w.unschedule = func() {
		stop()
		cancel()
	}
}
