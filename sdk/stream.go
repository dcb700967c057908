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

// maxFrameOps keeps a frame within the gateway's limit of 1 MiB, even with the longest names and values.
const maxFrameOps = 500

// stream runs one session stream, with a goroutine that dials and receives and another that sends. Operations
// queued during a send are batched into the next frame.
type stream struct {
	s      *Session
	id     core.StreamID
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan bool // capacity 1; true if more operations are likely to follow

	// Guarded by Session.mu.
	pending   []*lockv1.SessionOp
	fastCalls map[uint64]*fastCall // in flight, by ID

	echo atomic.Uint64 // highest server_time_ms received; written only by the receiver
}

// dial starts a stream in the background. It requires Session.mu.
func (s *Session) dial(d core.Dial) {
	ctx, cancel := context.WithCancel(context.Background())
	st := &stream{s: s, id: d.Stream, ctx: ctx, cancel: cancel, wake: make(chan bool, 1),
		fastCalls: map[uint64]*fastCall{}}
	s.streams[d.Stream] = st
	compat.Go(&s.wg, func() { st.run(d) })
}

// push queues operations for sending. It requires Session.mu.
func (st *stream) push(ops []*lockv1.SessionOp) {
	if len(ops) == 0 {
		return
	}
	st.pending = append(st.pending, ops...)
	select {
	case st.wake <- ops[0].GetRenew() == nil:
	default:
	}
}

// run dials and receives until the stream ends.
func (st *stream) run(d core.Dial) {
	defer st.cancel()
	err := st.receive(d)
	f := failureOf(err)
	st.s.step(func(c *core.Session, now core.Time, out *core.Output) {
		st.s.streamErr = fmt.Errorf("%s: %w", st.s.c.cfg.Endpoints[d.Endpoint], err)
		c.Broken(now, st.id, f, out)
		delete(st.s.streams, st.id)
		st.failFast()
	})
	st.s.c.log.Debug("stream ended", "endpoint", st.s.c.cfg.Endpoints[d.Endpoint], "reason", err)
}

func (st *stream) receive(d core.Dial) (err error) {
	cn, err := st.s.c.pool.get(d.Endpoint, d.Fresh)
	if err != nil {
		return err
	}
	defer func() { st.s.c.pool.put(cn, err) }()
	rpc, err := lockv1.NewLockServiceClient(cn.cc).Session(st.s.c.pool.cluster.outgoing(st.ctx))
	if err != nil {
		return err
	}
	if d.AwaitHeader {
		if err := st.awaitHeader(rpc, d); err != nil {
			return err
		}
	}
	st.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Connected(now, st.id, out) })
	var sender sync.WaitGroup
	compat.Go(&sender, func() { st.send(rpc) })
	defer sender.Wait()
	defer st.cancel()
	if err := st.awaitHeader(rpc, d); err != nil {
		return err
	}
	st.s.c.setPreferred(d.Endpoint)
	st.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.HeaderReceived(now, st.id, out) })
	for first := true; ; first = false {
		f, err := rpc.Recv()
		if err != nil {
			return err
		}
		if first && slices.ContainsFunc(f.Events, endsSearch) {
			st.s.c.pool.closeSpares()
		}
		st.echo.Store(max(st.echo.Load(), f.ServerTimeMs))
		st.s.step(func(c *core.Session, now core.Time, out *core.Output) {
			st.completeFast(f)
			c.Frame(now, st.id, f, out)
		})
	}
}

// endsSearch reports whether e shows that a new session has found a gateway. A resume does not count: a session that
// fails over once may need the other connections again.
func endsSearch(e *lockv1.SessionEvent) bool {
	return e.GetOpened() != nil || reason.Of(e.GetFailed().GetFailure()) == reason.Overloaded
}

// awaitHeader waits for the response header and checks that the gateway may carry the session.
func (st *stream) awaitHeader(rpc lockv1.LockService_SessionClient, d core.Dial) error {
	header, err := rpc.Header()
	if header == nil && err == nil {
		_, err = rpc.Recv() // the stream ended without a header; Recv returns its status
	}
	if err != nil {
		return err
	}
	if d.Rebalance && !slices.Contains(header.Get(lockv1.ReadyHeader), "true") {
		return errors.New("the gateway is not ready")
	}
	return st.s.c.pool.cluster.check(header)
}

// send writes pending operations in as few frames as possible until the stream ends.
func (st *stream) send(rpc lockv1.LockService_SessionClient) {
	var ops []*lockv1.SessionOp
	for {
		select {
		case more := <-st.wake:
			if more {
				runtime.Gosched() // lets runnable callers add their operations to this frame
			}
		case <-st.ctx.Done():
			return
		}
		st.s.mu.Lock()
		ops, st.pending = st.pending, ops[:0]
		firstIncomplete := st.s.core.FirstIncompleteSeq()
		st.s.mu.Unlock()
		for batch := range slices.Chunk(ops, maxFrameOps) {
			req := &lockv1.SessionRequest{EchoMs: st.echo.Load(), FirstIncompleteSeq: firstIncomplete, Ops: batch}
			if rpc.Send(req) != nil {
				return // Recv returns the error
			}
		}
		clear(ops)
	}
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
