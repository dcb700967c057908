package mortise

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
	"google.golang.org/grpc/status"
)

// maxFrameCalls keeps a frame within the gateway's limit of 1 MiB, even with the longest names and values.
const maxFrameCalls = 500

// dialTurns admits one dial per pass through the run queue of the process; see awaitDialTurn.
var dialTurns = make(chan struct{}, 1)

// stream runs one session stream, with a goroutine that dials and receives and another that sends. Calls
// queued during a send are batched into the next frame.
type stream struct {
	s      *Session
	id     core.StreamID
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan bool            // capacity 1; true if more calls are likely to follow
	conn   atomic.Pointer[conn] // nil before and after its use

	// Guarded by Session.mu. The urgent calls are the renewals and those that select the session.
	urgent, pending []*lockv1.Call
}

// dial starts a stream in the background. It requires Session.mu.
func (s *Session) dial(d core.Dial) {
	ctx, cancel := context.WithCancel(context.Background())
	st := &stream{s: s, id: d.Stream, ctx: ctx, cancel: cancel, wake: make(chan bool, 1)}
	s.streams[d.Stream] = st
	compat.Go(&s.wg, func() { st.run(d) })
}

// push queues a call for sending. It requires Session.mu.
func (st *stream) push(call *lockv1.Call) {
	urgent := call.GetKeepAlive() != nil || call.GetAttach() != nil || call.GetOpen() != nil
	if urgent {
		st.urgent = append(st.urgent, call)
	} else {
		st.pending = append(st.pending, call)
	}
	if len(st.urgent)+len(st.pending) > 1 {
		return
	}
	select {
	case st.wake <- !urgent:
	default:
	}
}

// run dials and receives until the stream ends.
func (st *stream) run(d core.Dial) {
	defer st.cancel()
	s, endpoint := st.s, st.s.c.cfg.Endpoints[d.Endpoint]
	err := st.receive(d)
	f := failureOf(err)
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		if s.streams[st.id] != nil { // otherwise the session has dropped it
			s.streamErr = fmt.Errorf("%s: %w", endpoint, err)
		}
		c.Broken(now, st.id, f, out)
	})
	s.c.log.Debug("stream ended", "endpoint", endpoint, "reason", err)
}

// awaitDialTurn lets the runnable goroutines go first, and returns an error if the stream is no longer needed then. A
// busy process finds its calls late because it has not read the replies yet. With many clients, it would otherwise put
// thousands of handshakes ahead of them. There is no delay while there is CPU to spare, and a turn never includes a
// wait for a gateway.
func (st *stream) awaitDialTurn() error {
	dialTurns <- struct{}{}
	runtime.Gosched()
	<-dialTurns
	st.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Dialing(now, st.id, out) })
	return st.ctx.Err()
}

func (st *stream) receive(d core.Dial) (err error) {
	if err := st.awaitDialTurn(); err != nil {
		return err
	}
	pool := st.s.c.pool
	cn, err := pool.get(d.Gateway)
	if err != nil {
		return err
	}
	defer func() { pool.put(cn, err) }()
	st.conn.Store(cn)
	defer st.conn.Store(nil)
	rpc, err := lockv1.NewLockServiceClient(cn.cc).Session(pool.cluster.outgoing(st.ctx))
	if err != nil {
		return err
	}
	st.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Connected(now, st.id, out) })
	var sender sync.WaitGroup
	compat.Go(&sender, func() { st.send(rpc) })
	defer sender.Wait()
	defer st.cancel()
	// Without a header the stream has ended, and Recv returns its status.
	header, _ := rpc.Header()
	if err := pool.cluster.check(header); err != nil {
		return err
	}
	for {
		f, err := rpc.Recv()
		if err != nil {
			return err
		}
		st.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Frame(now, st.id, f, out) })
	}
}

// send writes pending calls in as few frames as possible until the stream ends.
func (st *stream) send(rpc lockv1.LockService_SessionClient) {
	for {
		select {
		case more := <-st.wake:
			if more {
				runtime.Gosched() // lets runnable callers add their calls to this frame
			}
		case <-st.ctx.Done():
			return
		}
		for more := true; more; {
			var calls []*lockv1.Call
			calls, more = st.nextFrame()
			if len(calls) > 0 && rpc.Send(&lockv1.SessionRequest{Calls: calls}) != nil {
				return // Recv returns the error
			}
		}
	}
}

// nextFrame takes the calls for one frame, and reports whether others remain. Renewals overtake the calls that wait for
// a slow link. A call with a list can need a frame to itself.
func (st *stream) nextFrame() (calls []*lockv1.Call, more bool) {
	st.s.mu.Lock()
	defer st.s.mu.Unlock()
	queue, n := &st.urgent, 1
	if len(st.urgent) == 0 {
		queue, n = &st.pending, min(len(st.pending), maxFrameCalls)
		if i := slices.IndexFunc(st.pending[:n], func(c *lockv1.Call) bool { return c.GetClose() != nil }); i >= 0 {
			n = max(i, 1)
		}
	}
	calls, *queue = (*queue)[:n], (*queue)[n:]
	if len(*queue) == 0 {
		*queue = nil
	}
	return calls, len(st.urgent)+len(st.pending) > 0
}

// failureOf converts a gRPC error to a Failure. It returns nil for nil and for io.EOF, the clean end of a
// stream.
func failureOf(err error) *lockv1.Failure {
	if err == nil || errors.Is(err, io.EOF) {
		return nil
	}
	st := status.Convert(reason.ProxyErrorAsUnavailable(err))
	f := &lockv1.Failure{Code: int32(st.Code()), Message: st.Message()}
	for _, d := range st.Details() {
		if d, ok := d.(*lockv1.ErrorDetail); ok {
			f.Detail = d
		}
	}
	return f
}
