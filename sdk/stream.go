package mortise

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/mortise-lock/mortise/proto/codec"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// maxFrameCalls keeps a frame within the gateway's limit of 1 MiB, even with the longest names and values.
const maxFrameCalls = 500

// dialTurns admits one dial per pass through the run queue of the process; see awaitDialTurn.
var dialTurns = make(chan struct{}, 1)

// stream runs one Stream RPC, with a goroutine that dials and receives.
//
// Most clients make one call at a time. If the gateway has answered all earlier calls, gRPC has nothing left to write
// and cannot block, so the goroutine that queued the next call sends it. Otherwise a goroutine is started that batches
// the queued calls into frames, and ends when there are none.
type stream struct {
	s        *Session
	id       core.StreamID
	endpoint string
	ctx      context.Context
	cancel   context.CancelFunc
	conn     atomic.Pointer[conn] // nil before and after its use
	token    tokenSource

	// rpc is set before the first call is queued.
	rpc lockv1.LockService_StreamClient

	// Guarded by Session.mu. The urgent calls are the renewals and OpenSession.
	urgent, pending []*lockv1.Call
	authorization   string // the unsent answer to WantCredential
	sending         bool   // a goroutine is sending, and sees to the calls that are queued meanwhile
	unanswered      int    // calls that were queued and have no final reply
	// idle is set if the latest frame had the reply to the only unanswered call. After a frame with several replies,
	// several callers are about to continue, and should share a frame.
	idle bool
}

// dial starts a stream in the background. It requires Session.mu.
func (s *Session) dial(d core.Dial) {
	ctx, cancel := context.WithCancel(context.Background())
	st := &stream{s: s, id: d.Stream, endpoint: s.c.cfg.Endpoints[d.Endpoint], ctx: ctx, cancel: cancel}
	s.streams[d.Stream] = st
	s.wg.Go(func() { st.run(d) })
}

// push queues a call for sending. It requires Session.mu.
func (st *stream) push(call *lockv1.Call) {
	if call.GetKeepAlive() != nil || call.GetOpen() != nil {
		st.urgent = append(st.urgent, call)
	} else {
		st.pending = append(st.pending, call)
	}
	if !call.Abort { // an abort has no reply of its own
		st.unanswered++
	}
	idle := st.idle
	st.idle = false
	if st.sending {
		return
	}
	st.sending = true
	if idle && st.s.direct == nil {
		st.s.direct = st
	} else {
		st.startSender()
	}
}

// run dials and receives until the stream ends.
func (st *stream) run(d core.Dial) {
	defer st.cancel()
	s := st.s
	err := st.receive(d)
	f := failureOf(err)
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		if s.streams[st.id] != nil { // otherwise the session has dropped it
			st.recordError(err)
		}
		c.Broken(now, st.id, f, out)
	})
	s.c.log.Debug("stream ended", "endpoint", st.endpoint, "reason", err)
}

// recordError requires Session.mu.
func (st *stream) recordError(err error) {
	st.s.streamErr = fmt.Errorf("%s: %w", st.endpoint, withRemedy(err))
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
	ctx := context.WithValue(pool.cluster.outgoing(st.ctx), tokenSourceKey{}, &st.token)
	rpc, err := lockv1.NewLockServiceClient(cn.cc).Stream(ctx, grpc.ForceCodecV2(codec.Codec{}))
	if err != nil {
		return err
	}
	st.rpc = rpc
	st.s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Connected(now, st.id, out) })
	defer st.cancel()
	// Without a header the stream has ended, and Recv returns its status.
	header, _ := rpc.Header()
	if err := pool.cluster.check(header); err != nil {
		return err
	}
	f := new(lockv1.StreamResponse) // the core retains only replies, which decoding replaces
	for err == nil {
		if err := rpc.RecvMsg(f); err != nil {
			return err
		}
		if f.WantCredential {
			st.s.wg.Go(st.presentCredential)
		}
		st.s.step(func(c *core.Session, now core.Time, out *core.Output) {
			st.countReplies(f.Replies)
			if err = c.Frame(now, st.id, f, out).Err(); err != nil {
				st.recordError(err)
			}
		})
	}
	return err
}

// presentCredential sends the current token (H14). A failure needs no handling: the gateway asks again, and the next
// dial reports a failure that lasts.
func (st *stream) presentCredential() {
	get := st.token.get.Load()
	if get == nil {
		return
	}
	authorization := (*get)()
	st.s.mu.Lock()
	defer st.s.mu.Unlock()
	if authorization == "" || st.ctx.Err() != nil {
		return
	}
	st.authorization, st.idle = authorization, false
	if !st.sending {
		st.sending = true
		st.startSender()
	}
}

// hasUnsent requires Session.mu.
func (st *stream) hasUnsent() bool {
	return len(st.urgent)+len(st.pending) > 0 || st.authorization != ""
}

// countReplies requires Session.mu.
func (st *stream) countReplies(replies []*lockv1.Reply) {
	for _, r := range replies {
		if !r.More {
			st.unanswered--
		}
	}
	st.idle = st.unanswered == 0 && len(replies) == 1
}

// sendDirect sends one frame from the goroutine that queued its calls. A further Send could block.
func (st *stream) sendDirect() {
	st.sendFrame()
	st.s.mu.Lock()
	defer st.s.mu.Unlock()
	st.sending = st.hasUnsent() && st.ctx.Err() == nil
	if st.sending {
		st.startSender()
	}
}

// startSender sends the queued calls in the background, in as few frames as possible. It requires Session.mu.
func (st *stream) startSender() {
	urgent := len(st.urgent) > 0
	st.s.wg.Go(func() {
		if !urgent {
			runtime.Gosched() // lets runnable callers add their calls to the first frame
		}
		for st.sendFrame() {
		}
	})
}

// sendFrame reports whether it has sent a frame. Recv returns the error of a Send.
func (st *stream) sendFrame() bool {
	f := st.nextFrame()
	return f != nil && st.rpc.Send(f) == nil
}

// nextFrame takes the content of one frame. If it returns nil, the sender must end. Renewals and the credential
// overtake the calls that wait for a slow link. A call with a list can need a frame to itself.
func (st *stream) nextFrame() *lockv1.StreamRequest {
	st.s.mu.Lock()
	defer st.s.mu.Unlock()
	if !st.hasUnsent() {
		st.sending = false
		return nil
	}
	f := new(lockv1.StreamRequest)
	f.Authorization, st.authorization = st.authorization, ""
	if f.Authorization != "" {
		return f
	}
	queue, n := &st.urgent, 1
	if len(st.urgent) == 0 {
		queue, n = &st.pending, min(len(st.pending), maxFrameCalls)
		if i := slices.IndexFunc(st.pending[:n], func(c *lockv1.Call) bool { return c.GetClose() != nil }); i >= 0 {
			n = max(i, 1)
		}
	}
	f.Calls, *queue = (*queue)[:n], (*queue)[n:]
	if len(*queue) == 0 {
		*queue = nil
	}
	return f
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
