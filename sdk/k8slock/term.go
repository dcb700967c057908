package k8slock

import (
	"context"
	"fmt"
	"sync"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// confirmInterval is how often a renewal checks whether the grant's deadline has moved.
const confirmInterval = 50 * time.Millisecond

var errTermEnded = fmt.Errorf("%w: the term has ended", mortise.ErrNotHeld)

// term is one hold of the lock. After each successful renewal it keeps the lock for the lease duration, whatever
// happens to the election loop or the client. Only release frees it earlier.
type term struct {
	grant *mortise.Grant
	lease time.Duration
	start time.Time

	// ctx ends when the leader must stop. It reads the clock.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// free releases the lock, and freed is closed when that has succeeded or timed out. expiry calls free.
	free   context.CancelFunc
	freed  chan struct{}
	expiry *time.Timer

	mu   sync.Mutex // orders the additions to work before the end of ctx
	work sync.WaitGroup
}

// startTerm takes over g. It holds the lock within Grant.Do, so that closing the client does not free it.
func startTerm(g *mortise.Grant, lease time.Duration) (*term, error) {
	t := &term{grant: g, lease: lease, start: time.Now(), freed: make(chan struct{})}
	leading, cancel := context.WithCancelCause(context.Background())
	holding, free := context.WithCancel(context.Background())
	t.cancel, t.free, t.expiry = cancel, free, time.AfterFunc(lease, free)
	started := make(chan error, 2)
	go func() {
		defer close(t.freed)
		defer t.expiry.Stop()
		started <- g.Do(leading, func(ctx context.Context, _ *mortise.Grant) error {
			t.ctx = ctx
			started <- nil
			<-holding.Done()
			t.stop()
			return nil
		})
	}()
	return t, <-started
}

// err returns nil until the leader must stop.
func (t *term) err() error { return context.Cause(t.ctx) }

// holder returns the term's hold as Describe would report it.
func (t *term) holder(identity string) mortise.Holder {
	return mortise.Holder{Value: identity, Token: t.grant.Token(), HeldFor: time.Since(t.start)}
}

// stop tells the leader to stop, and keeps the lock.
func (t *term) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel(errTermEnded)
}

// confirmed reports whether the grant is certain to last for the lease duration.
func (t *term) confirmed() bool { return time.Until(t.grant.Deadline()) >= t.lease }

// renew waits until the term is confirmed, and then postpones its expiry. The client renews the grant in the
// background, so there is a wait only during an outage.
func (t *term) renew(ctx context.Context) error {
	for t.err() == nil && !t.confirmed() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: the lease was not renewed: %w", mortise.ErrUnavailable, context.Cause(ctx))
		case <-time.After(confirmInterval):
		}
	}
	if err := t.err(); err != nil {
		return err
	}
	if !t.expiry.Stop() {
		return errTermEnded
	}
	t.expiry.Reset(t.lease)
	return nil
}

// release ends the term, and frees the lock once the work has returned. After a failed renewal it leaves the lock to
// the expiry, because the loop then releases before it stops the leader's work.
func (t *term) release(ctx context.Context) error {
	t.stop()
	if !t.confirmed() {
		return nil
	}
	go func() {
		t.work.Wait()
		t.free()
	}()
	select {
	case <-t.freed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: the release continues in the background: %w", mortise.ErrUnknown, context.Cause(ctx))
	}
}

// run calls work, unless the term has ended.
func (t *term) run(ctx context.Context, work func(context.Context, *mortise.Grant)) {
	if !t.addWork() {
		return
	}
	defer t.work.Done()
	ctx, cancel := context.WithCancelCause(ctx)
	check := func() {
		if err := t.err(); err != nil {
			cancel(err)
		}
	}
	context.AfterFunc(t.ctx, check) // never stopped, because work may leave goroutines that use ctx
	work(&checkedContext{ctx, check}, t.grant)
}

func (t *term) addWork() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err() != nil {
		return false
	}
	t.work.Add(1)
	return true
}

// checkedContext calls check before it reports its state, because timers are late after a process pause.
type checkedContext struct {
	context.Context
	check func()
}

func (c *checkedContext) Done() <-chan struct{} {
	c.check()
	return c.Context.Done()
}

func (c *checkedContext) Err() error {
	c.check()
	return c.Context.Err()
}

// Value calls check because context.Cause and derived contexts use it.
func (c *checkedContext) Value(key any) any {
	c.check()
	return c.Context.Value(key)
}
