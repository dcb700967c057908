package loop

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/inbox"
	"github.com/mortise-lock/mortise/internal/await"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// writeTimeout is how long a write may block before the client is disconnected.
	writeTimeout     = 20 * time.Second
	sweepsPerTimeout = 2
)

var errSlowReader = status.Error(codes.ResourceExhausted, "the client reads its stream too slowly; open a new stream")

// A receiver takes the core's frames for one stream. put must not block. It returns false if the stream is closed, and
// otherwise takes ownership of the frame's slices.
type receiver interface{ put(*core.StreamSend) bool }

type closedReceiver struct{}

func (closedReceiver) put(*core.StreamSend) bool { return false }

// receiverTable holds the receivers of the open streams.
type receiverTable struct {
	mu     sync.Mutex
	byID   map[core.StreamID]receiver
	lastID core.StreamID
}

func (t *receiverTable) add(r receiver) core.StreamID {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastID++
	t.byID[t.lastID] = r
	return t.lastID
}

func (t *receiverTable) remove(id core.StreamID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byID, id)
}

func (t *receiverTable) get(id core.StreamID) receiver {
	t.mu.Lock()
	defer t.mu.Unlock()
	return cmp.Or(t.byID[id], receiver(closedReceiver{}))
}

// streams returns the receivers that Open has created.
func (t *receiverTable) streams() (streams []*Stream) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.byID {
		if s, ok := r.(*Stream); ok {
			streams = append(streams, s)
		}
	}
	return streams
}

// anyUpTo reports whether a stream with an ID of at most last is open.
func (t *receiverTable) anyUpTo(last core.StreamID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id := range t.byID {
		if id <= last {
			return true
		}
	}
	return false
}

// Shutdown makes the core reject new calls and fail those that wait. drained reports whether the earlier streams have
// ended, including those of one call. It ignores later streams, since clients could keep their number above zero.
func (l *Loop) Shutdown() (drained func() bool) {
	l.Post(core.Input{Kind: core.Shutdown})
	l.receivers.mu.Lock()
	defer l.receivers.mu.Unlock()
	last := l.receivers.lastID
	return func() bool { return !l.receivers.anyUpTo(last) }
}

// DisconnectSlowReaders ends the streams whose write has blocked for at least writeTimeout, until ctx is done. One
// sweep is much cheaper than a timer for each stream.
func (l *Loop) DisconnectSlowReaders(ctx context.Context) {
	await.Every(ctx, writeTimeout/sweepsPerTimeout, l.sweep)
}

func (l *Loop) sweep() {
	for _, s := range l.receivers.streams() {
		if n := s.sendChecks.Load(); n > sweepsPerTimeout {
			s.Close(errSlowReader)
			s.abortSend()
		} else if n > 0 {
			s.sendChecks.CompareAndSwap(n, n+1)
		}
	}
}

// Stream connects a stream of many calls to the loop. Its methods are as in api.Stream.
//
// Whatever ends the stream cancels one context, which frees its calls and its backlog at once, even if the writer is
// blocked.
type Stream struct {
	loop      *Loop
	id        core.StreamID
	caller    string
	ctx       context.Context
	cancel    context.CancelCauseFunc
	abortSend func()

	sender inbox.Sender // guarded by loop.mu

	out outbox
	// sendChecks is 0 between writes, and otherwise 1 plus the number of sweeps that found the current write blocked.
	sendChecks atomic.Int32
}

// Open starts a stream. caller is as in core.NewReader, and ctx and abortSend are as in api.Service.
func (l *Loop) Open(ctx context.Context, caller string, abortSend func()) *Stream {
	s := &Stream{loop: l, caller: caller, abortSend: abortSend}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.out.init(&l.backlogs, caller)
	s.id = l.receivers.add(s)
	l.Post(core.Input{Kind: core.StreamOpened, Stream: s.id, Caller: caller}) // which precedes both lanes
	context.AfterFunc(s.ctx, s.free)
	return s
}

// Context ends with the stream.
func (s *Stream) Context() context.Context { return s.ctx }

// Post passes prepared calls to the core, and takes ownership of the slice.
func (s *Stream) Post(calls []*core.Call) {
	if len(calls) > 0 {
		s.post(core.Input{Kind: core.StreamFrame, Calls: calls})
	}
}

func (s *Stream) post(in core.Input) {
	in.Stream, in.Caller = s.id, s.caller
	for _, c := range s.loop.postFor(&s.sender, in) {
		s.Reject(c, c.Overloaded())
	}
}

// Reject completes a call without the core.
func (s *Stream) Reject(c *core.Call, f *lockv1.Failure) {
	c.Bytes = inbox.CallBytes(c)
	if frame := (core.StreamSend{Replies: []core.Reply{{Call: c, Failure: f}}}); !s.put(&frame) {
		s.loop.discard(frame.Replies)
	}
}

// AskForCredential sends a frame with WantCredential. It does not block.
func (s *Stream) AskForCredential() { s.out.askForCredential() }

// CloseSend implements api.Stream.
func (s *Stream) CloseSend() { s.post(core.Input{Kind: core.StreamFrame, Last: true}) }

// Close implements api.Stream.
func (s *Stream) Close(cause error) { s.cancel(cause) }

// free discards the stream's backlog and calls, and makes the writer return.
func (s *Stream) free() {
	if errors.Is(context.Cause(s.ctx), errSlowReader) {
		s.loop.slowReaders.Inc()
	}
	s.loop.discard(s.out.close())
	s.post(core.Input{Kind: core.StreamClosed})
}

func (s *Stream) put(frame *core.StreamSend) bool {
	queued, fits := s.out.put(frame)
	if !fits {
		s.Close(errSlowReader)
	}
	return queued
}

// Serve implements api.Stream.
func (s *Stream) Serve(send func(api.Frame) error) error {
	defer s.loop.receivers.remove(s.id)
	defer s.Close(nil)
	for {
		frame, end, ok := s.out.take()
		if !ok || s.ctx.Err() != nil { // free may not have run yet
			s.loop.discard(frame.Replies)
			return context.Cause(s.ctx)
		}
		if err := s.write(frame, send); err != nil {
			return cmp.Or(context.Cause(s.ctx), err)
		}
		if end != nil {
			return end.Failure.Err()
		}
	}
}

func (s *Stream) write(frame api.Frame, send func(api.Frame) error) error {
	if len(frame.Replies)+len(frame.Renew) == 0 && !frame.WantCredential {
		return nil
	}
	s.sendChecks.Store(1)
	defer s.sendChecks.Store(0)
	for i := range frame.Replies {
		if h, ok := frame.Replies[i].Call.State.(Handler); ok && !frame.Replies[i].More {
			h.Finish(&frame.Replies[i], true)
		}
	}
	return send(frame)
}
