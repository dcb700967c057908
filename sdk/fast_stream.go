package mortise

import (
	"context"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/codes"
)

// maxFastInFlight bounds a session's fast acquires in flight and, separately, its other fast operations. It limits the
// time that the session's renewals can queue behind them, and is within the gateway's limit per stream.
const maxFastInFlight = 1024

// shedSlotDelay is how long a shed operation keeps its slot. It bounds the rejections that callers can cause by
// retrying at once, and keeps them below the rate at which a gateway throttles the whole stream.
const shedSlotDelay = 500 * time.Millisecond

var errStreamEnded = fmt.Errorf("%w: the stream to the gateway ended", ErrUnavailable)

// streamBackend is the default fast.Backend. It sends operations in the frames of its session's stream, and does not
// resend them.
type streamBackend struct {
	s *Session
	// acquires and others are semaphores. A slot is freed by the response or the end of the stream, and not by an
	// impatient caller, so a stalled stream cannot accumulate operations.
	acquires, others chan struct{}

	// Guarded by Session.mu.
	lastID uint64
	ready  chan struct{} // closed when the session has a usable stream; nil if no caller waits for one
}

// fastCall is an operation in flight on a stream. It embeds its messages to save allocations.
type fastCall struct {
	op    lockv1.SessionOp
	kind  lockv1.SessionOp_Fast
	msg   lockv1.FastOp
	slots chan struct{}          // the semaphore in which the call has a slot
	done  chan *lockv1.FastEvent // capacity 1; receives nil if the stream ended
}

func (c *fastCall) complete(e *lockv1.FastEvent) {
	if codes.Code(e.GetFailure().GetCode()) == codes.ResourceExhausted {
		time.AfterFunc(shedSlotDelay, func() { <-c.slots })
	} else {
		<-c.slots
	}
	c.done <- e
}

func newStreamBackend(s *Session) *streamBackend {
	return &streamBackend{
		s: s, acquires: make(chan struct{}, maxFastInFlight), others: make(chan struct{}, maxFastInFlight),
	}
}

// Do implements fast.Backend.
func (b *streamBackend) Do(ctx context.Context, op fast.Op) (fast.Result, error) {
	call, err := b.start(ctx, op)
	if err != nil {
		return fast.Result{}, err
	}
	select {
	case e := <-call.done:
		return fastResult(e)
	case <-ctx.Done():
		return fast.Result{}, ErrUnavailable
	}
}

// fastResult converts a value of fastCall.done.
func fastResult(e *lockv1.FastEvent) (fast.Result, error) {
	if e == nil {
		return fast.Result{}, errStreamEnded
	}
	return fast.Result{OK: e.Ok, Holder: e.Holder}, failureError(e.Failure)
}

// start sends op. If it returns an error, op was not sent.
func (b *streamBackend) start(ctx context.Context, op fast.Op) (*fastCall, error) {
	call := &fastCall{slots: b.others, done: make(chan *lockv1.FastEvent, 1),
		msg: lockv1.FastOp{Verb: op.Verb, Name: op.Name, Token: op.Token, TtlMs: uint64(op.TTL.Milliseconds())}}
	call.kind.Fast, call.op.Op = &call.msg, &call.kind
	if op.Verb == fast.Acquire {
		call.slots = b.acquires
	}
	select {
	case call.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, ErrUnavailable
	}
	if err := b.send(ctx, call); err != nil {
		<-call.slots
		return nil, err
	}
	return call, nil
}

// send queues call on the session's stream, and waits for a stream if there is none.
func (b *streamBackend) send(ctx context.Context, call *fastCall) error {
	s := b.s
	for {
		s.mu.Lock()
		if st := s.streams[s.core.ReadyStream()]; st != nil {
			b.lastID++
			call.msg.Id, st.fastCalls[b.lastID] = b.lastID, call
			st.push([]*lockv1.SessionOp{&call.op})
			s.mu.Unlock()
			return nil
		}
		if b.ready == nil {
			b.ready = make(chan struct{})
		}
		ready := b.ready
		s.mu.Unlock()
		s.step((*core.Session).Connect)
		select {
		case <-ready:
		case <-s.done:
			return s.Err()
		case <-ctx.Done():
			s.mu.Lock()
			cause := s.streamErr
			s.mu.Unlock()
			if cause == nil {
				return ErrUnavailable
			}
			return fmt.Errorf("%w: %w", ErrUnavailable, cause)
		}
	}
}

// wakeSenders unblocks the callers that wait for a stream, if there is one. It requires Session.mu.
func (b *streamBackend) wakeSenders() {
	if b.ready != nil && b.s.streams[b.s.core.ReadyStream()] != nil {
		close(b.ready)
		b.ready = nil
	}
}

// completeFast delivers the responses to fast operations in a frame. It requires Session.mu.
func (st *stream) completeFast(f *lockv1.SessionResponse) {
	for _, e := range f.Events {
		if call := st.fastCalls[e.GetFast().GetId()]; call != nil {
			delete(st.fastCalls, call.msg.Id)
			call.complete(e.GetFast())
		}
	}
}

// failFast fails the fast operations of a stream that has ended. It requires Session.mu.
func (st *stream) failFast() {
	for _, call := range st.fastCalls {
		call.complete(nil)
	}
	clear(st.fastCalls)
}
