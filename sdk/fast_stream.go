package mortise

import (
	"context"

	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/sdk/core"
)

// fastCall is an operation of the fast tier on the session's streams.
type fastCall struct {
	s    *Session
	op   fast.Op
	call *core.FastCall
	done chan struct{}

	// These are written before done is closed.
	result    fast.Result
	err       error
	ambiguous bool // as in core.Result
}

// startFast sends op. try is as in core.FastRequest.
func (s *Session) startFast(op fast.Op, try bool) *fastCall {
	c := &fastCall{s: s, op: op, done: make(chan struct{})}
	s.step(func(session *core.Session, now core.Time, out *core.Output) {
		c.call = session.Fast(now, core.FastRequest{Owner: c, Op: op, Try: try}, out)
	})
	return c
}

// complete applies a core.ResultFast. It requires Session.mu.
func (c *fastCall) complete(r *core.Result) {
	c.result = r.Fast
	c.err, c.ambiguous = failureError(r.Failure), r.Ambiguous
	if r.Failure == core.StreamEnded {
		c.err = c.s.unavailable()
	} else if c.err == nil && c.ambiguous && c.op.Verb == fast.Release {
		c.result.OK = true // another attempt may have freed the lock
	}
	close(c.done)
}

// await waits for the call's outcome, which may be the end of the session. It returns false if ctx ends first.
func (c *fastCall) await(ctx context.Context) bool {
	select {
	case <-c.done:
	case <-c.s.done: // no Result follows
		select {
		case <-c.done:
		default:
			c.err = c.s.Err()
		}
	case <-ctx.Done():
		return false
	}
	return true
}

// abandon stops repeating the call, and returns the best known reason for its delay.
func (c *fastCall) abandon() (err error) {
	c.s.step(func(session *core.Session, now core.Time, out *core.Output) {
		err = c.s.unavailable()
		if rejection := session.AbandonFast(now, c.call, out); rejection != nil {
			err = failureError(rejection)
		}
	})
	return err
}

// doOnStream makes one call.
func (t *fastTier) doOnStream(ctx context.Context, op fast.Op) (fast.Result, error) {
	call := t.s.startFast(op, false)
	if !call.await(ctx) {
		return fast.Result{}, call.abandon()
	}
	return call.result, call.err
}
