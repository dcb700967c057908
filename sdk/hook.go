package mortise

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Hook is called at the start of every acquire, in both tiers, with the caller's context. It returns the callbacks for
// that acquire, as [net/http/httptrace] does for a request. ops/examples/otel has a Hook for OpenTelemetry.
//
// A Hook must be safe for concurrent use. It and its callbacks must not release the grant. If they block, they delay
// the acquire or release that calls them, but no renewal.
type Hook func(ctx context.Context, info AcquireInfo) Trace

// AcquireInfo describes an acquire to a [Hook].
type AcquireInfo struct {
	// Name is the lock name, including the namespace. Names are unbounded, so do not use it as a metric label.
	Name string
	Mode Mode
	Tier Tier
	// Wait is false for the Try methods.
	Wait bool
}

// Trace holds the callbacks for one acquire and its grant. Any of them may be nil.
type Trace struct {
	// Queued is called as described for [WithOnQueued].
	Queued func(Queued)
	// Acquired is called exactly once, on the acquiring goroutine, with the acquire's result and duration.
	Acquired func(g *Grant, waited time.Duration, err error)
	// Suspect is called as described for [WithOnSuspect]. It may run concurrently with Acquired and Ended.
	Suspect func(Suspect)
	// Suspended and Resumed report each suspension, and its length if the grant resumes; see [WithMaxSuspend]. They may
	// run on any goroutine, concurrently with the other callbacks.
	Suspended func()
	Resumed   func(suspended time.Duration)
	// Ended is called exactly once after a successful Acquired, on any goroutine, when the grant ends. cause is
	// [ErrReleased] or a [*LostError]. A release can find a loss, so [Grant.Release] calls Ended just before it
	// returns. held excludes the duration of the release.
	Ended func(held time.Duration, cause error)
}

// call returns the hook's Trace, or an empty one if the hook panics.
func (h Hook) call(ctx context.Context, info AcquireInfo) Trace {
	defer recoverCallback(nil)
	return h(ctx, info)
}

var errAcquirePanicked = errors.New("mortise: a callback of the acquire panicked")

// attach adds t's callbacks to set, and returns the function that reports the acquire's result.
func (t Trace) attach(set *acquireSettings, clock func() time.Duration) (finish func(*Grant, error)) {
	set.onQueued = chain(recovering(t.Queued), set.onQueued)
	set.onSuspect = chain(recovering(t.Suspect), set.onSuspect)
	set.onSuspended, set.onResumed = t.Suspended, t.Resumed
	startedAt := clock()
	return func(g *Grant, err error) {
		if g == nil && err == nil {
			err = errAcquirePanicked
		}
		finishedAt := clock()
		if t.Acquired != nil {
			callRecovering(func() { t.Acquired(g, finishedAt-startedAt, err) })
		}
		if g != nil && t.Ended != nil {
			e := g.endState()
			var once sync.Once
			e.traceEnd = func(releaseErr error) {
				once.Do(func() {
					endedAt, cause := g.outcome(releaseErr)
					callRecovering(func() { t.Ended(max(endedAt-finishedAt, 0), cause) })
				})
			}
			context.AfterFunc(e.ctx.inner, func() {
				if g.cause() != ErrReleased { // a release reports the end itself, once it has a result
					e.traceEnd(nil)
				}
			})
		}
	}
}

// outcome returns when and why a grant has ended, given the result of its release.
func (g *Grant) outcome(releaseErr error) (endedAt time.Duration, cause error) {
	cause = g.cause()
	if cause != ErrReleased {
		return g.s.clock(), cause
	}
	if errors.Is(releaseErr, ErrNotHeld) {
		reason := LostForced // only another party can end a strict hold within its lease
		if g.fast != nil {
			reason = LostExpired
		}
		cause = &LostError{Name: g.name, Token: g.token, Reason: reason, At: time.Now()}
	}
	return time.Duration(g.endState().at.Load()), cause
}

// chain returns a function that calls first and then second, or nil if both are nil.
func chain[T any](first, second func(T)) func(T) {
	switch {
	case first == nil:
		return second
	case second == nil:
		return first
	}
	return func(v T) {
		first(v)
		second(v)
	}
}
