package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/codes"
)

const (
	// minFastPoll and maxFastPoll bound the backoff between the attempts to take a busy fast lock.
	minFastPoll = 10 * time.Millisecond
	maxFastPoll = 250 * time.Millisecond
	// maxBackgroundReleases bounds a session's concurrent releases that have no caller.
	maxBackgroundReleases = 256
	// maxDirectAcquires bounds a client's acquires in flight on Config.FastBackend, which no gateway sheds. A process
	// that lacks CPU takes longer to free a slot, so it admits fewer acquires and its renewals still run.
	maxDirectAcquires = 8
)

// fastTier holds a session's fast grants and runs their operations on a backend. See docs/internals/fast-tier.md.
type fastTier struct {
	s *Session
	// external is Config.FastBackend. If it is nil, operations use the stream.
	external fast.Backend
	// ctx ends, with the session's error as its cause, when the tier stops taking acquires.
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu        sync.Mutex
	holds     map[*fastHold]struct{} // being renewed
	load      int64                  // the sum of the renewalLoad of holds
	releases  map[fast.Op]struct{}   // those that run in the background
	abandoned map[*fastCall]struct{} // acquires in flight whose callers have returned
}

func newFastTier(s *Session) *fastTier {
	t := &fastTier{s: s, external: s.c.cfg.FastBackend,
		releases: map[fast.Op]struct{}{},
		holds:    map[*fastHold]struct{}{}, abandoned: map[*fastCall]struct{}{}}
	t.ctx, t.cancel = context.WithCancelCause(context.Background())
	return t
}

// do makes one attempt. Its errors wrap the package's sentinels.
func (t *fastTier) do(ctx context.Context, op fast.Op) (fast.Result, error) {
	if t.external == nil {
		return t.doOnStream(ctx, op)
	}
	if err := lockv1.CheckNotHandle(op.Name); err != nil { // as a gateway would
		return fast.Result{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if op.Holds() {
		if err := t.s.c.strictOnly.check(ctx, op.Name); err != nil {
			return fast.Result{}, err
		}
	}
	result, err := doRecovering(ctx, t.external, op)
	if err != nil {
		err = failureError(fast.BackendFailure(err))
	}
	return result, err
}

// retryAfter returns the backoff after a failed attempt, and whether the failure is transient.
func (t *fastTier) retryAfter(err error, try int) (time.Duration, bool) {
	e, ok := errors.AsType[*serviceError](err)
	if !ok {
		return t.pollDelay(try), errors.Is(err, ErrUnavailable)
	}
	hint := time.Duration(min(e.detail.GetRetryAfterMs(), 60_000)) * time.Millisecond
	switch e.code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Aborted:
	case codes.ResourceExhausted:
		if hint == 0 {
			return 0, false
		}
	default:
		return 0, false
	}
	cfg, d := &t.s.c.cfg, hint
	if hint == 0 || isBackendFailure(e) { // the retry delay of a backend alone would not grow with the outage
		d = max(d, min(cfg.Retry.Base<<min(try, 16), cfg.Retry.Max)/2)
	}
	return d + time.Duration(cfg.rand()%uint64(d+1)), true
}

func (t *fastTier) pollDelay(try int) time.Duration {
	d := min(minFastPoll<<min(try, 16), maxFastPoll) / 2
	return d + time.Duration(t.s.c.cfg.rand()%uint64(d))
}

// sleep waits for d. It returns an error if ctx ends or the tier stops first.
func (t *fastTier) sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return context.Cause(ctx) // both may have ended
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.ctx.Done():
		return context.Cause(t.ctx)
	}
}

// isBackendFailure reports whether err is a failure of Redis, for which only a waiting acquire keeps its caller (H20).
func isBackendFailure(err error) bool { return Reason(err) == reason.FastBackend }

// wasNotSent reports whether err is the rejection of an attempt by a backend that is known to be down.
func wasNotSent(err error) bool {
	e, ok := errors.AsType[*serviceError](err)
	return ok && isBackendFailure(e) && e.detail.RetryAfterMs > 0
}

// retry repeats op until it has a result, fails permanently or in the backend, or ctx ends, even while the session
// closes. ambiguous is set if an attempt failed.
func (t *fastTier) retry(ctx context.Context, op fast.Op) (result fast.Result, ambiguous bool, err error) {
	for try := 0; ; try++ {
		if result, err = t.do(ctx, op); err == nil {
			return result, try > 0, nil
		}
		delay, transient := t.retryAfter(err, try)
		if !transient || errors.Is(err, ErrSessionEnded) || isBackendFailure(err) {
			return result, true, err
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return result, true, fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// attemptDirect is like attempt for Config.FastBackend. It first waits for a slot, and then updates sentAt.
func (t *fastTier) attemptDirect(
	ctx context.Context, op fast.Op, sentAt *time.Duration,
) (_ fast.Result, mayHold bool, _ error) {
	select {
	case t.s.c.directAcquires <- struct{}{}:
		defer func() { <-t.s.c.directAcquires }()
	case <-ctx.Done():
		err := fmt.Errorf("%d earlier acquires are still in flight; %w", maxDirectAcquires, fast.ErrNotSent)
		return fast.Result{}, false, failureError(fast.BackendFailure(err))
	case <-t.ctx.Done():
		return fast.Result{}, false, context.Cause(t.ctx)
	}
	*sentAt = t.s.clock()
	result, err := t.do(ctx, op)
	return result, errors.Is(err, ErrUnavailable), err
}

// attempt sends an acquire once, and reports whether it may have taken the lock although it has no grant.
//
// If ctx ends or the tier stops while the acquire is in flight on the stream, attempt returns at once but still awaits
// the response in the background. Under overload most callers time out first, and their rejections must still slow the
// session down. Only a late grant or an unknown outcome needs a release, which a gateway cannot shed.
func (t *fastTier) attempt(
	ctx context.Context, op fast.Op, wait bool, sentAt *time.Duration,
) (_ fast.Result, mayHold bool, _ error) {
	if t.external != nil {
		return t.attemptDirect(ctx, op, sentAt)
	}
	call := t.s.startFast(op, !wait)
	select {
	case <-call.done:
		return call.result, call.ambiguous, call.err
	case <-ctx.Done():
	case <-t.ctx.Done():
	}
	t.mu.Lock()
	t.abandoned[call] = struct{}{}
	t.mu.Unlock()
	err := call.abandon()
	go t.settle(call)
	return fast.Result{}, false, cmp.Or(context.Cause(t.ctx), err)
}

// settle awaits the response to an abandoned acquire, and releases the lock if it may have been granted.
func (t *fastTier) settle(call *fastCall) {
	if call.await(context.Background()) && (call.result.OK || call.ambiguous) {
		t.releaseInBackground(call.op.Name, call.op.Token)
	}
	t.mu.Lock()
	delete(t.abandoned, call)
	t.mu.Unlock()
}

// acquire takes a fast lock. Unless wait is set, it retries only while the gateway or the shard is unreachable.
func (t *fastTier) acquire(ctx context.Context, name string, wait bool, set *acquireSettings) (*Grant, error) {
	cfg := &t.s.c.cfg
	op := fast.Op{Verb: fast.Acquire, Name: name, Token: fast.NewToken(freshRandom()),
		TTL: cmp.Or(set.lockTTL, DefaultLockTTL), Client: cfg.ClientName}
	mayHold, queued := false, false
	defer func() {
		if mayHold {
			t.releaseInBackground(name, op.Token)
		}
	}()
	var outage atomic.Pointer[error] // the result of the latest attempt
	if wait {
		defer t.s.c.waits.monitor(func() error { return t.outageCause(outage.Load()) }).stop()
	}
	var last error // why the lock has not been granted yet
	for try := 0; t.ctx.Err() == nil; try++ {
		sentAt := t.s.clock()
		result, ambiguous, err := t.attempt(ctx, op, wait, &sentAt)
		outage.Store(&err)
		mayHold = mayHold || ambiguous && !wasNotSent(err)
		delay, again := t.pollDelay(try), wait
		switch {
		case err != nil:
			unreachable := errors.Is(err, ErrUnavailable)
			if ctx.Err() != nil && last != nil {
				return nil, fmt.Errorf("%w: %w", context.Cause(ctx), last)
			} else if errors.Is(ctx.Err(), context.Canceled) && err == ErrUnavailable { // no failure is known
				return nil, context.Cause(ctx)
			}
			delay, again = t.retryAfter(err, try)
			again = again && (wait || unreachable && !isBackendFailure(err))
			if !again || !errors.Is(last, ErrHeld) {
				last = err
			}
		case !result.OK:
			holder := holderFromProto(result.Holder)
			last = &HeldError{Name: name, Holder: holder, SameClient: holder.ClientName == cfg.ClientName}
			if wait && !queued && set.onQueued != nil {
				queued = true
				set.onQueued(Queued{Name: name, Holder: holder})
			}
		default:
			g, err := t.hold(op, sentAt, set)
			mayHold, again = g == nil, true
			if g != nil || err != nil {
				return g, err
			}
			if t.ctx.Err() != nil {
				return nil, context.Cause(t.ctx)
			}
			last = fmt.Errorf("%w: the grant of %q arrived after its TTL of %v", ErrUnavailable, name, op.TTL)
		}
		if !again && ctx.Err() == nil {
			return nil, last
		}
		if cause := t.sleep(ctx, delay); cause != nil && t.ctx.Err() == nil {
			return nil, fmt.Errorf("%w: %w", cause, last)
		}
	}
	return nil, context.Cause(t.ctx)
}

// outageCause returns what keeps an acquire from the backend, or nil. latest is nil until an attempt has ended.
func (t *fastTier) outageCause(latest *error) error {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if latest == nil || t.external == nil && !t.s.core.Live() {
		return t.s.unavailable()
	}
	return *latest
}

// describe reads a fast lock.
func (t *fastTier) describe(ctx context.Context, name string) (LockInfo, error) {
	result, _, err := t.retry(ctx, fast.Op{Verb: fast.Describe, Name: name})
	if err != nil {
		return LockInfo{}, err
	}
	info := LockInfo{Name: name}
	if result.OK {
		info.Mode, info.Holders = Exclusive, []Holder{holderFromProto(result.Holder)}
	}
	return info, nil
}

// releaseInBackground tries to free a lock that has no grant. If that fails or is skipped, the lock expires.
func (t *fastTier) releaseInBackground(name string, token uint64) {
	op := fast.Op{Verb: fast.Release, Name: name, Token: token}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.releases) >= maxBackgroundReleases {
		return
	}
	t.releases[op] = struct{}{}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), ackGrace)
		defer cancel()
		t.cleanUp(ctx, op)
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.releases, op)
	}()
}

// cleanUp is like retry for a release that has no caller, which also outlasts a failure of the backend.
func (t *fastTier) cleanUp(ctx context.Context, release fast.Op) {
	for ctx.Err() == nil {
		if _, _, err := t.retry(ctx, release); !isBackendFailure(err) {
			return
		}
		select {
		case <-time.After(fast.ProbeInterval):
		case <-ctx.Done():
		}
	}
}

// stop fails all acquires with cause, and ends all grants except those that keep, which may be nil, selects.
// It returns those that it ended.
func (t *fastTier) stop(cause error, loss core.LostReason, keep func(*Grant) bool) []*fastHold {
	t.mu.Lock()
	t.cancel(cause)
	holds := slices.Collect(maps.Keys(t.holds))
	t.mu.Unlock()
	holds = slices.DeleteFunc(holds, func(h *fastHold) bool { return keep != nil && keep(&h.Grant) })
	for _, h := range holds {
		h.stopRenewing()
		if err := h.lose(core.Loss{Reason: loss}); err != nil {
			h.logLost(err)
		}
	}
	return holds
}

// close stops the tier, and releases its locks and those that abandoned acquires may take. It takes at most ackGrace.
// The grants that keep selects are renewed until they are released.
func (t *fastTier) close(keep func(*Grant) bool) {
	var ops []fast.Op
	for _, h := range t.stop(errSessionClosed, core.LostClosed, keep) {
		ops = append(ops, h.op(fast.Release))
	}
	t.mu.Lock()
	ops = slices.AppendSeq(ops, maps.Keys(t.releases)) // the process may exit before they have ended
	for call := range t.abandoned {
		ops = append(ops, fast.Op{Verb: fast.Release, Name: call.op.Name, Token: call.op.Token})
	}
	t.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), ackGrace)
	defer cancel()
	var wg sync.WaitGroup
	for first := range min(len(ops), maxBackgroundReleases) {
		wg.Go(func() {
			for i := first; i < len(ops) && ctx.Err() == nil; i += maxBackgroundReleases {
				t.cleanUp(ctx, ops[i])
			}
		})
	}
	wg.Wait()
}
