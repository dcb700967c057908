package mortise

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// tryPoll is how often a try that waits for the turn checks that enough names are still free.
const tryPoll = 100 * time.Millisecond

// lockSome follows docs/internals/sets.md, like every SDK. It returns the grants in name order.
func (c *Client) lockSome(ctx context.Context, q poolRequest) ([]*Grant, error) {
	// A name that an enclosing Do holds is only busy, because another name can become free.
	inner := context.WithValue(ctx, scopeKey{}, nil)
	turn, err := c.awaitTurn(inner, q)
	var grants []*Grant
	if err == nil {
		defer turn.discard()
		grants, err = c.takeFree(inner, q)
	}
	if err != nil {
		return nil, q.explain(ctx, err)
	}
	for _, g := range grants {
		g.inScope.Store(scopeOf(ctx) != nil)
	}
	return grants, use(ctx, grants...)
}

// awaitTurn queues at the turn. A try leaves the queue once too few names are free.
func (c *Client) awaitTurn(ctx context.Context, q poolRequest) (*Grant, error) {
	if q.wait {
		return c.Lock(ctx, q.turn, WithOnQueued(q.onQueued))
	}
	if turn, err := c.TryLock(ctx, q.turn); !errors.Is(err, ErrHeld) { // only a try passes a full quota of waiters
		return turn, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return c.Lock(ctx, q.turn, WithOnQueued(func(Queued) {
		go func() {
			for ; ctx.Err() == nil; sleep(ctx, tryPoll) {
				if free, _, err := c.findFree(ctx, q.read(0)); err == nil && len(free) < q.count {
					cancel()
				}
			}
		}()
	}))
}

// takeFree tries free names until it has enough. Its caller has the turn.
func (c *Client) takeFree(ctx context.Context, q poolRequest) (grants []*Grant, err error) {
	// If other callers keep taking the names, this caller also queues at one name. The result ends the reads.
	var direct chan *Grant
	reads, stop := context.WithCancelCause(ctx)
	defer func() {
		stop(nil)
		if direct != nil {
			if g := <-direct; g != nil && grants == nil && ctx.Err() == nil {
				grants, err = []*Grant{g}, nil
			} else if g != nil {
				g.discard()
			}
		}
	}()
	for wait := time.Millisecond; ; wait = watchWait {
		free, contended, err := c.findFree(reads, q.read(wait))
		switch {
		case err != nil && ctx.Err() == nil:
			return nil, cmp.Or(context.Cause(reads), err)
		case err != nil:
			return nil, err
		case len(free) >= q.count:
			free = slices.Sorted(slices.Values(free[:q.count]))
			if grants, err = c.tryTogether(ctx, free, q.opts); err == nil {
				return grants, nil
			}
			if contended = free[0]; !q.retries(ctx, err) {
				return nil, err
			}
		case !q.wait: // the error of a try describes a holder
			i := slices.IndexFunc(q.names, func(name string) bool { return !slices.Contains(free, name) })
			g, err := c.TryLock(ctx, q.names[i], q.opts...)
			if err != nil {
				return nil, err
			}
			giveBack(ctx, g)
		case wait < watchWait && q.onQueued != nil:
			q.onQueued(Queued{Name: q.prefix + q.names[0]})
		}
		if contended != "" && q.wait && q.count == 1 && direct == nil {
			direct = make(chan *Grant, 1)
			go func() {
				g, err := c.Lock(reads, contended, q.opts...)
				stop(err)
				direct <- g
			}()
		}
	}
}

// tryTogether acquires all names or none. It cancels no try, because it could not wait for the end of that try's hold.
func (c *Client) tryTogether(ctx context.Context, names []string, opts []AcquireOption) ([]*Grant, error) {
	grants, errs := make([]*Grant, len(names)), make([]error, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() { grants[i], errs[i] = c.TryLock(ctx, name, opts...) })
	}
	wg.Wait()
	if err := cmp.Or(errs...); err != nil {
		giveBack(ctx, slices.DeleteFunc(grants, func(g *Grant) bool { return g == nil })...)
		return nil, err
	}
	return grants, nil
}

// giveBack waits for the release of unused grants, which the next read would otherwise count as busy.
func giveBack(ctx context.Context, grants ...*Grant) {
	ctx, cancel := context.WithTimeout(ctx, TryLimit) // the caller has the turn
	defer cancel()
	gs := newGrants(nil)
	gs.add(grants...)
	gs.undo(ctx)
}

// retries reports whether the call continues after a failed try. It pauses unless another caller has won the name.
func (q poolRequest) retries(ctx context.Context, err error) bool {
	if !errors.Is(err, ErrHeld) && q.wait && transient(err) && !exceedsHolds(err) {
		sleep(ctx, tryPoll)
		return ctx.Err() == nil
	}
	return errors.Is(err, ErrHeld)
}
