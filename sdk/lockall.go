package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// Limits of the number of distinct names in one call.
const (
	MaxLockAllNames = 100_000
	MaxLockAnyNames = lockv1.MaxFindNames
)

// maxTries is the largest number of names that LockAll tries at once.
const maxTries = 4096

// singleTries is the number of names that TryLockAll tries one at a time. Simultaneous calls could otherwise each get a
// part of the names, and all fail.
const singleTries = 32

// shortWait can pass before simultaneous calls of LockAll have freed the names that they have taken from each other.
const shortWait = time.Second

// LockAll acquires exclusive locks on all names, or on none. Free names cost a few round trips together. It waits for
// one name at a time, in byte order and while it holds no later name, so concurrent calls neither deadlock nor starve.
// Repeated names are locked once, and opts apply to each acquire. There must be 1 to [MaxLockAllNames] names.
//
// LockAll is not atomic: other clients see the first locks held while it waits for the rest. If an acquire fails, or
// one of the first locks is lost meanwhile, LockAll releases the others and returns that error. Once ctx has ended,
// it does not wait for those releases. The released locks leave no minimum hold and no lock-delay. A full
// quota of holds fails a call with several names, whereas Lock waits for room.
func (c *Client) LockAll(ctx context.Context, names []string, opts ...AcquireOption) (*Grants, error) {
	return lockAll(ctx, c, c.ns, names, true, opts)
}

// TryLockAll is like [Client.LockAll], but does not queue. Errors are as for [Client.TryLock].
func (c *Client) TryLockAll(ctx context.Context, names []string, opts ...AcquireOption) (*Grants, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
	defer cancel()
	return lockAll(ctx, c, c.ns, names, false, opts)
}

// LockAll is like [Client.LockAll], but the grants belong to s.
func (s *Session) LockAll(ctx context.Context, names []string, opts ...AcquireOption) (*Grants, error) {
	return lockAll(ctx, s, s.ns, names, true, opts)
}

// Grants is the result of [Client.LockAll] and [Client.LockSome]. Its methods are safe for concurrent use.
type Grants struct {
	names  []string // sorted, without the namespace
	grants []*Grant // parallel to names
	// contexts is parallel to names too. Each stays cancelled if its grant resumes.
	contexts []*leaseContext

	ctx    leaseContext
	cancel context.CancelCauseFunc
}

// locker is a Client or a Session.
type locker interface {
	Lock(context.Context, string, ...AcquireOption) (*Grant, error)
	TryLock(context.Context, string, ...AcquireOption) (*Grant, error)
}

// nameSet returns the distinct names in byte order.
func nameSet(ns string, names []string, limit int) ([]string, error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) == 0 || len(names) > limit {
		return nil, fmt.Errorf("%w: names must have 1 to %d distinct names (got %d)", ErrInvalid, limit, len(names))
	}
	for _, name := range names {
		if _, err := fullName(ns, name); err != nil {
			return nil, err
		}
	}
	return names, nil
}

func lockAll(
	ctx context.Context, l locker, ns string, names []string, queues bool, opts []AcquireOption,
) (*Grants, error) {
	names, err := nameSet(ns, names, MaxLockAllNames)
	if err != nil {
		return nil, err
	}
	gs, complete := newGrants(names), false
	defer func() {
		if !complete { // deferred, because a callback in opts may panic
			gs.undo(ctx)
		}
	}()
	wait, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	defer context.AfterFunc(gs.ctx.inner, stopWaiting)()
	opts = withLaterUse(opts)
	deadline, limited := ctx.Deadline()
	firstAlone := queues && (len(names) == 1 || limited && time.Until(deadline) <= shortWait)
	for batch := maxTries; len(gs.grants) < len(names); {
		if rest := names[len(gs.grants):]; !firstAlone || len(gs.grants) > 0 {
			tried := rest[:min(batch, len(rest))]
			if !queues && len(gs.grants) < singleTries {
				tried = rest[:1]
			}
			kept, err := tryPrefix(wait, l, tried, opts)
			gs.add(kept...)
			if err != nil && (!queues || wait.Err() != nil || exceedsHolds(err)) {
				return nil, cmp.Or(gs.Err(), explainTimeout(err))
			}
			// Under contention, the wasted tries stay proportional to the progress.
			batch = min(8*(len(kept)+1), maxTries)
			if len(kept) == len(tried) {
				continue
			}
		}
		g, err := l.Lock(wait, names[len(gs.grants)], opts...)
		if err != nil {
			return nil, cmp.Or(gs.Err(), err)
		}
		gs.add(g)
	}
	if err := gs.Err(); err != nil {
		return nil, err
	}
	if err := use(ctx, gs.grants...); err != nil {
		return nil, err
	}
	complete = true
	return gs.register(), nil
}

func newGrants(names []string) *Grants {
	gs := &Grants{names: names}
	gs.ctx.inner, gs.cancel = context.WithCancelCause(context.Background())
	gs.ctx.checkDeadline = gs.checkDeadlines
	return gs
}

// register tells the sessions that the grants belong together, and returns gs.
func (gs *Grants) register() *Grants {
	for _, g := range gs.grants {
		g.s.groups.Store(g, gs)
		context.AfterFunc(g.endState().ctx.inner, func() { g.s.groups.Delete(g) })
	}
	return gs
}

// exceedsHolds reports whether a quota of holds has caused err. A call that has other holds must not wait for room,
// because such calls could keep the quota full for ever.
func exceedsHolds(err error) bool {
	limit, _ := ExceededLimit(err)
	return strings.HasSuffix(limit, "holds")
}

// explainTimeout adds the usual cause to the error of an acquire that began after the deadline of the whole call.
func explainTimeout(err error) error {
	if err == context.DeadlineExceeded { // a wrapped error has its cause
		return fmt.Errorf("%w: %w", err, ErrUnavailable)
	}
	return err
}

// tryPrefix tries all names at once, and returns the first failure and the grants before it. It discards later grants.
func tryPrefix(ctx context.Context, l locker, names []string, opts []AcquireOption) ([]*Grant, error) {
	opts = append(slices.Clip(opts), WithOnQueued(nil)) // a callback must not panic on another goroutine
	tries, cancel := context.WithCancel(ctx)
	defer cancel()
	grants, done := make([]*Grant, len(names)), make([]chan struct{}, len(names))
	errs := make([]error, len(names)+1)
	var wg sync.WaitGroup
	for i, name := range names {
		done[i] = make(chan struct{})
		wg.Go(func() {
			grants[i], errs[i] = l.TryLock(tries, name, opts...)
			close(done[i])
		})
	}
	failed := 0
	for ; failed < len(names); failed++ {
		<-done[failed]
		if grants[failed] == nil {
			break
		}
	}
	cancel() // a slow shard must not prolong the grants that will be discarded
	wg.Wait()
	for _, g := range grants[failed:] {
		if g != nil && g.fast != nil {
			wg.Go(func() { _ = g.Release(ctx) }) // the lock otherwise expires
		} else if g != nil {
			g.discard()
		}
	}
	wg.Wait()
	return grants[:failed], errs[failed]
}

// add appends the grants of the next names.
func (gs *Grants) add(grants ...*Grant) {
	for _, g := range grants {
		valid := g.context()
		gs.grants, gs.contexts = append(gs.grants, g), append(gs.contexts, valid)
		context.AfterFunc(valid.inner, func() { gs.cancel(context.Cause(valid.inner)) })
	}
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

// All returns the grants in the byte order of their names, which is the order in which to check their fences.
func (gs *Grants) All() []*Grant { return slices.Clone(gs.grants) }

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
