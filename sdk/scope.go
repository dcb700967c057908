package mortise

import (
	"context"
	"fmt"
	"sync"
)

// A scope is a function that runs under a grant, in Grant.Do or Client.Campaign. It is immutable.
type scope struct {
	grant  *Grant
	cancel context.CancelCauseFunc // of the function's context
	outer  *scope                  // the scope from whose context this one descends, or nil
}

// scopeKey is the context key of the innermost scope.
type scopeKey struct{}

func scopeOf(ctx context.Context) *scope {
	s, _ := ctx.Value(scopeKey{}).(*scope)
	return s
}

// checkNesting reports whether a scope of ctx holds the given lock through this client. It returns an error if the
// acquire cannot be granted before those scopes have ended. Permits prove nothing: a setting may raise the limit.
func (c *clientState) checkNesting(ctx context.Context, name string, tier Tier, mode Mode) (nested bool, _ error) {
	for s := scopeOf(ctx); s != nil; s = s.outer {
		g := s.grant
		if g.s.c.clientState != c || g.name != name || g.Tier() != tier || g.cause() != nil {
			continue
		}
		nested = true
		if g.mode == Exclusive || g.mode != mode {
			return true, fmt.Errorf("%w: an enclosing Do or Campaign holds %q, and locks are not reentrant",
				ErrInvalid, name)
		}
	}
	return nested, nil
}

// scopeSet holds the running scopes of a session. The zero value is empty. It is safe for concurrent use.
type scopeSet struct {
	mu       sync.Mutex
	members  map[*scope]struct{}
	returned chan struct{} // nil until stop; closed once there are no members
}

// add registers a scope that is about to run. It returns false after stop.
func (w *scopeSet) add(s *scope) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.returned != nil {
		return false
	}
	if w.members == nil {
		w.members = map[*scope]struct{}{}
	}
	w.members[s] = struct{}{}
	return true
}

func (w *scopeSet) remove(s *scope) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.members, s)
	if w.returned != nil && len(w.members) == 0 {
		close(w.returned)
	}
}

// stop cancels all members. It returns their grants, and a channel that is closed when they have been removed. It is
// idempotent.
func (w *scopeSet) stop(cause error) (grants map[*Grant]bool, returned <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.returned == nil {
		w.returned = make(chan struct{})
		if len(w.members) == 0 {
			close(w.returned)
		}
	}
	grants = map[*Grant]bool{}
	for s := range w.members {
		s.cancel(cause)
		grants[s.grant] = true
	}
	return grants, w.returned
}
