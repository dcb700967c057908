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
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
	"google.golang.org/grpc/status"
)

// maxFrameCalls keeps a frame within the gateway's limit of 1 MiB, even with the longest names and values.
const maxFrameCalls = 500

// stream runs one session stream, with a goroutine that dials and receives and another that sends. Calls
// queued during a send are batched into the next frame.
type stream struct {
	s      *Session
	id     core.StreamID
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan bool // capacity 1; true if more calls are likely to follow
	conn   atomic.Pointer[conn]

	pending []*lockv1.Call // guarded by Session.mu
}

// dial starts a stream in the background. It requires Session.mu.
func (s *Session) dial(d core.Dial) {
	ctx, cancel := context.WithCancel(context.Background())
	st := &stream{s: s, id: d.Stream, ctx: ctx, cancel: cancel, wake: make(chan bool, 1)}
	var avoid *conn
	if replaced := s.streams[d.Replaces]; replaced != nil {
		avoid = replaced.conn.Load()
	}
	s.streams[d.Stream] = st
	compat.Go(&s.wg, func() { st.run(d, avoid) })
}

// push queues a call for sending. It requires Session.mu.
func (st *stream) push(call *lockv1.Call) {
	st.pending = append(st.pending, call)
	if len(st.pending) > 1 {
		return
	}
	select {
	case st.wake <- call.GetKeepAlive() == nil:
	default:
	}
}

// run dials and receives until the stream ends.
func (st *stream) run(d core.Dial, avoid *conn) {
	defer st.cancel()
	s, endpoint := st.s, st.s.c.cfg.Endpoints[d.Endpoint]
	err := st.receive(d, avoid)
	f := failureOf(err)
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		if s.streams[st.id] != nil { // otherwise the session has dropped it
			s.streamErr = fmt.Errorf("%s: %w", endpoint, err)
		}
		c.Broken(now, st.id, f, out)
	})
	s.c.log.Debug("stream ended", "endpoint", endpoint, "reason", err)
}

func (st *stream) receive(d core.Dial, avoid *conn) (err error) {
	pool := st.s.c.pool
	cn, err := pool.get(d.Gateway, avoid)
	if err != nil {
		return err
	}
	defer func() { pool.put(cn, err) }()
	st.conn.Store(cn)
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
	var calls []*lockv1.Call
	for {
		select {
		case more := <-st.wake:
			if more {
				runtime.Gosched() // lets runnable callers add their calls to this frame
			}
		case <-st.ctx.Done():
			return
		}
		st.s.mu.Lock()
		calls, st.pending = st.pending, calls[:0]
		st.s.mu.Unlock()
		for rest := calls; len(rest) > 0; {
			n := frameLength(rest)
			if rpc.Send(&lockv1.SessionRequest{Calls: rest[:n]}) != nil {
				return // Recv returns the error
			}
			rest = rest[n:]
		}
		clear(calls)
	}
}

// frameLength returns how many of the calls go into the next frame. A call with a list can need a frame to itself.
func frameLength(calls []*lockv1.Call) int {
	calls = calls[:min(len(calls), maxFrameCalls)]
	hasList := func(c *lockv1.Call) bool { return c.GetKeepAlive() != nil || c.GetClose() != nil }
	if i := slices.IndexFunc(calls, hasList); i >= 0 {
		return max(i, 1)
	}
	return len(calls)
}

// failureOf converts a gRPC error to a Failure. It returns nil for nil and for io.EOF, the clean end of a
// stream.
func failureOf(err error) *lockv1.Failure {
	if err == nil || errors.Is(err, io.EOF) {
		return nil
	}
	st := status.Convert(err)
	f := &lockv1.Failure{Code: int32(st.Code()), Message: st.Message()}
	for _, d := range st.Details() {
		if d, ok := d.(*lockv1.ErrorDetail); ok {
			f.Detail = d
		}
	}
	return f
}
