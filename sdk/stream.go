package mortise

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc/status"
)

// maxFrameOps keeps a frame well under the service's bounds of 1,024
// operations and 1 MiB.
const maxFrameOps = 1000

// stream is one attempt to have a stream, and then the stream: a goroutine that
// dials and receives, and one that sends. What gathers while a frame is being
// sent goes out as the next frame.
type stream struct {
	s      *Session
	id     core.StreamID
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan bool // capacity 1; true if more operations are likely to follow

	// Under Session.mu.
	pending []*lockv1.SessionOp

	echoMu sync.Mutex
	echo   uint64 // newest server time heard
}

// dial starts an attempt; under Session.mu.
func (s *Session) dial(d core.Dial) {
	ctx, cancel := context.WithCancel(context.Background())
	st := &stream{s: s, id: d.Stream, ctx: ctx, cancel: cancel, wake: make(chan bool, 1)}
	s.open[d.Stream] = st
	s.wg.Go(func() { st.run(d) })
}

// drop ends it; under Session.mu.
func (st *stream) drop() { st.cancel() }

// push queues operations; under Session.mu.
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
	st.s.mu.Lock()
	st.s.last = fmt.Errorf("%s: %w", st.s.c.cfg.Endpoints[d.Endpoint], err)
	st.s.mu.Unlock()
	st.s.do(func(c *core.Session, now core.Time, out *core.Output) {
		c.Broken(now, st.id, f, out)
		delete(st.s.open, st.id)
		if st.s.stream == st {
			st.s.stream = nil
		}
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
	if d.Alive {
		if err := st.awaitHeader(rpc, d); err != nil {
			return err
		}
	}
	st.s.do(func(c *core.Session, now core.Time, out *core.Output) { c.Connected(now, st.id, out) })
	var sender sync.WaitGroup
	sender.Go(func() { st.send(rpc) })
	defer sender.Wait()
	defer st.cancel()
	if err := st.awaitHeader(rpc, d); err != nil {
		return err
	}
	st.s.c.setPreferred(d.Endpoint)
	st.s.do(func(c *core.Session, now core.Time, out *core.Output) { c.Heard(now, st.id, out) })
	for {
		f, err := rpc.Recv()
		if err != nil {
			return err
		}
		st.echoMu.Lock()
		st.echo = max(st.echo, f.ServerTimeMs)
		st.echoMu.Unlock()
		st.s.do(func(c *core.Session, now core.Time, out *core.Output) { c.Frame(now, st.id, f, out) })
	}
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

// send sends what is pending, as few frames as possible.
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
		done := st.s.core.FirstIncompleteSeq()
		st.s.mu.Unlock()
		for i := 0; i < len(ops); i += maxFrameOps {
			st.echoMu.Lock()
			echo := st.echo
			st.echoMu.Unlock()
			if rpc.Send(&lockv1.SessionRequest{EchoMs: echo, FirstIncompleteSeq: done, Ops: ops[i:min(i+maxFrameOps, len(ops))]}) != nil {
				return // Recv tells why
			}
		}
		clear(ops)
	}
}

// failureOf reads the rejection out of a stream's end. Nil: an orderly end.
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
