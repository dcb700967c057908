package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/mortise-lock/mortise/sdk/core"
)

// LockAll acquires exclusive locks on all names, or on none. It takes them one at a time in byte order, as by
// [Client.Lock], so concurrent calls cannot deadlock each other. Repeated names are locked once, and opts apply to each
// acquire. names must not be empty.
//
// LockAll is not atomic: other clients see the first locks held while it waits for the rest. If an acquire fails, or
// one of the first locks is lost meanwhile, LockAll releases the others and returns that error. Once ctx has ended,
// it does not wait for those releases. The released locks leave no minimum hold and no lock-delay.
func (c *Client) LockAll(ctx context.Context, names []string, opts ...AcquireOption) (*Grants, error) {
	return lockAll(ctx, c.Lock, c.ns, names, opts)
}

// LockAll is like [Client.LockAll], but the grants belong to s.
func (s *Session) LockAll(ctx context.Context, names []string, opts ...AcquireOption) (*Grants, error) {
	return lockAll(ctx, s.Lock, s.ns, names, opts)
}

// Grants is the result of [Client.LockAll]. Its methods are safe for concurrent use.
type Grants struct {
	names  []string // sorted, without the namespace
	grants []*Grant // parallel to names
	// contexts is parallel to names too. Each stays cancelled if its grant resumes.
	contexts []*leaseContext

	ctx    leaseContext
	cancel context.CancelCauseFunc
}

func lockAll(ctx context.Context, lock lockFunc, ns string, names []string, opts []AcquireOption) (*Grants, error) {
	if len(names) == 0 {
		return nil, fmt.Errorf("%w: names must not be empty", ErrInvalid)
	}
	for _, name := range names {
		if _, err := fullName(ns, name); err != nil {
			return nil, err
		}
	}
	gs := &Grants{names: slices.Compact(slices.Sorted(slices.Values(names)))}
	gs.ctx.inner, gs.cancel = context.WithCancelCause(context.Background())
	gs.ctx.checkDeadline = gs.checkDeadlines
	complete := false
	defer func() {
		if !complete { // deferred, because a callback in opts may panic
			gs.undo(ctx)
		}
	}()
	wait, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	defer context.AfterFunc(gs.ctx.inner, stopWaiting)()
	opts = withLaterUse(opts)
	for _, name := range gs.names {
		g, err := lock(wait, name, opts...)
		if err != nil {
			return nil, cmp.Or(gs.Err(), err)
		}
		valid := g.context()
		gs.grants, gs.contexts = append(gs.grants, g), append(gs.contexts, valid)
		context.AfterFunc(valid.inner, func() { gs.cancel(context.Cause(valid.inner)) })
	}
	if err := gs.Err(); err != nil {
		return nil, err
	}
	if err := use(ctx, gs.grants...); err != nil {
		return nil, err
	}
	complete = true
	for _, g := range gs.grants {
		g.s.groups.Store(g, gs)
		context.AfterFunc(g.endState().ctx.inner, func() { g.s.groups.Delete(g) })
	}
	return gs, nil
}

// undo releases the grants of a failed LockAll. It waits for that only until ctx ends, which is the caller's limit.
func (gs *Grants) undo(ctx context.Context) {
	for _, g := range gs.grants {
		g.discard() // so that the release precedes the caller's next acquire
	}
	released := make(chan struct{})
	go func() {
		defer close(released)
		_ = gs.Release(ctx) // an unacknowledged release continues in the background
	}()
	select {
	case <-released:
	case <-ctx.Done():
	}
}

// checkDeadlines ends gs if one of its grants has stopped being valid.
func (gs *Grants) checkDeadlines() {
	for _, valid := range gs.contexts {
		if valid.Err() != nil {
			gs.cancel(context.Cause(valid.inner))
			return
		}
	}
}

// Get returns the grant for a name as it was passed to LockAll, or nil. Each grant has its own token.
func (gs *Grants) Get(name string) *Grant {
	if i, ok := slices.BinarySearch(gs.names, name); ok {
		return gs.grants[i]
	}
	return nil
}

// Context is like [Grant.Context], and is cancelled as soon as any of the grants stops being valid. The other locks
// then stay held until [Grants.Release]. It stays cancelled after a suspension; only the grants from Get resume.
func (gs *Grants) Context() context.Context { return &gs.ctx }

// Err returns nil while all grants are valid, and afterwards the [Grant.Err] of the first that was not.
func (gs *Grants) Err() error { return context.Cause(&gs.ctx) }

// Check verifies all grants concurrently, as by [Grant.Check]. It returns [Grants.Err], or else their errors joined.
func (gs *Grants) Check(ctx context.Context) error {
	if err := gs.Err(); err != nil {
		return err
	}
	err := gs.each(ctx, (*Grant).Check)
	return cmp.Or(gs.Err(), err)
}

// Release releases all grants concurrently, as by [Grant.Release], and returns their errors joined. If one of them is
// past its deadline or its maximum hold, the work under all was interrupted, so all end as lost and keep their
// lock-delay. Closing the session has the same effect.
func (gs *Grants) Release(ctx context.Context) error {
	gs.loseIfInterrupted(gs.grants)
	return gs.each(ctx, (*Grant).Release)
}

// loseInterruptedGroups ends the other grants of each interrupted LockAll as lost, so that a close keeps their
// lock-delay. It spares those that are in use.
func (s *Session) loseInterruptedGroups(inUse func(*Grant) bool) {
	members := map[*Grants][]*Grant{}
	for key, value := range s.groups.Range {
		if g, gs := key.(*Grant), value.(*Grants); !inUse(g) {
			members[gs] = append(members[gs], g)
		}
	}
	for gs, grants := range members {
		gs.loseIfInterrupted(grants)
	}
}

// loseIfInterrupted ends some of the grants as lost if the time of any has run out.
func (gs *Grants) loseIfInterrupted(grants []*Grant) {
	if loss, ok := gs.interruption(); ok {
		for _, g := range grants {
			g.markLost(loss)
		}
	}
}

// interruption reports whether a grant is invalid because its time has run out, and the final reason for that.
func (gs *Grants) interruption() (_ core.LostReason, ok bool) {
	for _, g := range gs.grants {
		if lost, ok := errors.AsType[*LostError](g.Err()); ok {
			switch lost.Reason {
			case LostMaxHold:
				return core.LostMaxHold, true
			case LostDeadline, LostSuspended, LostUnconfirmed, LostDenied:
				return core.LostDeadline, true
			}
		}
	}
	return 0, false
}

// each calls a method of all grants concurrently, and returns their errors joined.
func (gs *Grants) each(ctx context.Context, method func(*Grant, context.Context) error) error {
	errs := make([]error, len(gs.grants))
	var wg sync.WaitGroup
	for i, g := range gs.grants {
		wg.Go(func() { errs[i] = method(g, ctx) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
