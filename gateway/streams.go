package gateway

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// clientTable holds the outboxes of the open session streams.
type clientTable struct {
	mu sync.Mutex
	m  map[core.StreamID]*clientOutbox

	backlogs backlogPool
}

func (t *clientTable) add(id core.StreamID, o *clientOutbox) {
	t.mu.Lock()
	if t.m == nil {
		t.m = map[core.StreamID]*clientOutbox{}
	}
	t.m[id] = o
	t.mu.Unlock()
}

func (t *clientTable) remove(id core.StreamID) {
	t.mu.Lock()
	delete(t.m, id)
	t.mu.Unlock()
}

func (t *clientTable) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.m)
}

func (t *clientTable) deliver(g *Gateway, s *core.StreamSend) {
	t.mu.Lock()
	o := t.m[s.Stream]
	t.mu.Unlock()
	if o != nil {
		g.metrics.sent(s.Replies)
		o.put(s)
	}
}

// messageBytes is the charge for each call of a frame, and for each entry of a call's lists. An empty one takes two
// bytes on the wire, but a whole struct in memory.
const messageBytes = 64

// frameSize estimates the memory of a decoded frame and its work in the event loop, in bytes. Decoding has discarded
// unknown fields, except among the options of an acquire.
func frameSize(f *lockv1.SessionRequest) int {
	bytes := messageBytes * len(f.Calls)
	for _, c := range f.Calls {
		switch r := api.RequestOf(c).(type) { // proto.Size is too slow for the frequent calls
		case *lockv1.AcquireRequest:
			bytes += numberBytes + len(r.Name) + r.Options.EncodedSize() + len(r.SessionId) + len(r.RequestId)
		case *lockv1.ReleaseRequest:
			bytes += numberBytes + len(r.Name) + len(r.SessionId) + len(r.RequestId)
		case *lockv1.FastOp:
			bytes += numberBytes + len(r.Name)
		case *lockv1.KeepAliveRequest:
			bytes += proto.Size(r) + messageBytes*(len(r.Tags)+len(r.Holds))
		case *lockv1.CloseSessionRequest:
			bytes += proto.Size(r) + messageBytes*(len(r.Tags)+len(r.Names))
		default:
			bytes += proto.Size(c)
		}
	}
	return bytes
}

const (
	// writeTimeout is how long a Send may block before the client is disconnected.
	writeTimeout     = 20 * time.Second
	sweepsPerTimeout = 2
)

// disconnectSlowReaders ends the streams whose Send has blocked for at least writeTimeout, until ctx is done. One
// sweep is much cheaper than a timer for each stream.
func (t *clientTable) disconnectSlowReaders(ctx context.Context) {
	await.Every(ctx, writeTimeout/sweepsPerTimeout, t.sweep)
}

func (t *clientTable) sweep() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, o := range t.m {
		if n := o.sendChecks.Load(); n > sweepsPerTimeout {
			o.disconnect()
			o.abortSend()
		} else if n > 0 {
			o.sendChecks.CompareAndSwap(n, n+1)
		}
	}
}

var errSlowReader = status.Error(codes.ResourceExhausted,
	"the client reads its stream too slowly; attach the session to a new one")

// sessionStream connects a client's session stream to the loop. The handler's goroutine writes, and another reads.
type sessionStream struct {
	g      *Gateway
	id     core.StreamID
	caller api.Caller
	name   string // of the caller
	rpc    lockv1.LockService_SessionServer
	hooks  *api.Hooks
	out    *clientOutbox
	sender sender
	closed sync.Once
}

// serveSession runs a session stream. Whatever ends the stream cancels one context, which frees its calls and its
// backlog at once, even if the handler is blocked in a Send. [clientTable.disconnectSlowReaders] ends such a Send,
// and gRPC then reports CANCELLED instead of the cause.
func (b backend) serveSession(caller api.Caller, stream lockv1.LockService_SessionServer) error {
	g := b.g
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	s := &sessionStream{
		g: g, id: core.StreamID(g.lastID.Add(1)), caller: caller, name: caller.String(), rpc: stream,
		hooks: api.HooksOf(stream), out: newClientOutbox(&g.clients.backlogs),
	}
	defer s.hooks.Close()
	s.out.disconnect = func() { cancel(errSlowReader) }
	s.out.abortSend = func() { connlimit.Abort(ctx) }
	g.clients.add(s.id, s.out)
	defer g.clients.remove(s.id)

	s.post(core.Input{Kind: core.StreamOpened, Caller: s.name, Owner: shard.OwnerOf(caller.Identity)}, 0)
	closeOnce := func() { s.closed.Do(func() { s.close(context.Cause(ctx)) }) }
	defer closeOnce()
	context.AfterFunc(ctx, closeOnce)
	go func() {
		if err := s.read(ctx); err != nil {
			cancel(err)
		}
	}()
	return s.write(ctx)
}

// close frees the stream's backlog and calls, and makes the writer return.
func (s *sessionStream) close(cause error) {
	if errors.Is(cause, errSlowReader) {
		s.g.metrics.slowReaders.Inc()
	}
	s.out.close()
	s.post(core.Input{Kind: core.StreamClosed}, 0)
}

func (s *sessionStream) post(in core.Input, size int) {
	in.Stream = s.id
	s.g.loop.postFor(&s.sender, cmp.Or(s.out.currentAccount(), s.name), in, size)
}

// read passes the client's frames to the loop. It returns nil once the client has closed its side or ctx has ended.
func (s *sessionStream) read(ctx context.Context) error {
	for {
		f, err := s.rpc.Recv()
		if errors.Is(err, io.EOF) {
			s.post(core.Input{Kind: core.StreamHalfClosed}, 0)
			return nil
		}
		if err != nil {
			return err
		}
		s.g.metrics.received(f.Calls)
		s.out.waitForSpace()
		s.out.throttle.wait(ctx)
		if ctx.Err() != nil {
			return nil
		}
		in := core.Input{Kind: core.StreamFrame, Frame: f}
		if len(f.Calls) <= core.MaxFrameCalls { // the core rejects a larger frame as a whole
			in.Rejections = s.hooks.Admit(f.Calls)
		}
		s.post(in, frameSize(f))
	}
}

// write sends the frames of the outbox until the stream ends, and returns the stream's status.
func (s *sessionStream) write(ctx context.Context) error {
	for s.out.waitForFrame() {
		f, end, failure := s.out.take()
		if f != nil {
			if err := s.send(f); err != nil {
				return err
			}
		}
		if end {
			return failure.Err()
		}
	}
	if cause, ok := status.FromError(context.Cause(ctx)); ok {
		return cause.Err()
	}
	return status.FromContextError(ctx.Err()).Err()
}

func (s *sessionStream) send(f *lockv1.SessionResponse) error {
	if len(f.Replies) > 0 && f.Replies[0].GetOpen() != nil { // an open is the first call of its stream
		s.g.logOpened(s.caller, f.Replies[0].GetOpen())
	}
	s.hooks.Sending(f.Replies)
	s.out.sendChecks.Store(1)
	defer s.out.sendChecks.Store(0)
	return s.rpc.Send(f)
}
