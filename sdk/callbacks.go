package mortise

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"runtime/debug"
	"sync"

	"github.com/mortise-lock/mortise/proto/fast"
)

// This file isolates the client from panics in the application's callbacks. On a goroutine of the SDK a panic would end
// the process, and on the caller's it could leave a grant that is renewed but never returned.

// recoverCallback, when deferred, recovers a panic, and stores it in *err unless err is nil. Like net/http, it reports
// to the standard logger: Config.Logger is silent by default, and may be the cause.
func recoverCallback(err *error) {
	v := recover()
	if v == nil {
		return
	}
	log.Printf("mortise: panic in a callback: %v\n%s", v, debug.Stack())
	if err != nil {
		*err = fmt.Errorf("panic: %v", v)
	}
}

func callRecovering(fn func()) {
	defer recoverCallback(nil)
	fn()
}

// recovering returns a function that calls fn and recovers its panics, or nil if fn is nil.
func recovering[T any](fn func(T)) func(T) {
	if fn == nil {
		return nil
	}
	return func(v T) { callRecovering(func() { fn(v) }) }
}

func doRecovering(ctx context.Context, b fast.Backend, op fast.Op) (_ fast.Result, err error) {
	defer recoverCallback(&err)
	return b.Do(ctx, op)
}

// maxQueuedCallbacks bounds the memory that a blocked callback costs.
const maxQueuedCallbacks = 100_000

// callbackQueue runs callbacks in order on a goroutine of its own. A callback that blocked the reader of a stream would
// keep the responses to renewals from arriving. The zero value is empty. It is safe for concurrent use.
type callbackQueue struct {
	mu      sync.Mutex
	pending []func() // the first is running
}

// push drops fn if the queue is full.
func (q *callbackQueue) push(fn func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.pending) == 0 {
		go q.run(fn)
	}
	if len(q.pending) < maxQueuedCallbacks {
		q.pending = append(q.pending, fn)
	}
}

func (q *callbackQueue) run(fn func()) {
	callRecovering(fn)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending[0], q.pending = nil, q.pending[1:]
	if len(q.pending) > 0 {
		go q.run(q.pending[0])
	}
}

// recoveringHandler does not cover derived handlers, because the SDK derives none.
type recoveringHandler struct{ slog.Handler }

func (h recoveringHandler) Handle(ctx context.Context, r slog.Record) (err error) {
	defer recoverCallback(&err)
	return h.Handler.Handle(ctx, r)
}
