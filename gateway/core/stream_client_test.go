package core

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// streamClient drives one stream. It repeats calls and renews only when a test tells it to.
type streamClient struct {
	w  *sim
	id StreamID
	*clientSession

	requests []any                                // by call ID, from 1
	finals   map[uint64]*lockv1.Reply             // by call ID
	queued   map[uint64][]*lockv1.AcquireResponse // the replies with `more`, by seq
	// unfinished has the requests whose replies ask for a repeat.
	unfinished []any

	renews int // frames with SessionResponse.renew
	wasted int // the sum of StreamSend.Wasted
	ended  bool
	status *lockv1.Failure
}

// clientSession is the state that the streams of a session share. Its maps are indexed by seq.
type clientSession struct {
	token    string
	seq      uint64
	acquires map[uint64]*lockv1.AcquireRequest
	pending  map[uint64]bool
	tokens   map[uint64]uint64 // of the current holds
	tags     map[uint64]string // of the current holds and waits
	failures map[uint64]*lockv1.Failure
}

// connect opens a stream, and sends nothing.
func (w *sim) connect(in Input) *streamClient {
	c := &streamClient{w: w, id: in.Stream, finals: map[uint64]*lockv1.Reply{},
		queued: map[uint64][]*lockv1.AcquireResponse{}}
	c.clientSession = &clientSession{acquires: map[uint64]*lockv1.AcquireRequest{}, pending: map[uint64]bool{},
		tokens: map[uint64]uint64{}, tags: map[uint64]string{}, failures: map[uint64]*lockv1.Failure{}}
	w.streams[c.id], in.Kind = c, StreamOpened
	w.step(in)
	return c
}

// open opens a session. It waits for the next round if the gateway admits no more in this one.
func (w *sim) open(id StreamID) *streamClient {
	c := w.openAs(id, fmt.Sprint("client-", id))
	if reason.Of(c.status) == reason.Overloaded {
		w.settleFor(admissionRound)
		c = w.openAs(id, fmt.Sprint("client-", id))
	}
	return c
}

func (w *sim) openAs(id StreamID, client string) *streamClient {
	c := w.connect(Input{Stream: id})
	c.start(&lockv1.OpenSessionRequest{Client: client})
	return c
}

// attach opens another stream for the session of a.
func (w *sim) attach(id StreamID, a *streamClient) *streamClient {
	c := w.connect(Input{Stream: id})
	c.clientSession = a.clientSession
	c.start(&lockv1.AttachRequest{SessionId: a.token})
	return c
}

func (c *streamClient) disconnect() { c.w.step(Input{Kind: StreamClosed, Stream: c.id}) }

func (c *streamClient) session() shard.SessionID {
	id, _ := plainSessions{}.Verify(c.token)
	return id.Session
}

// newCall numbers a request. The call is empty if streams have none for the request's type.
func (c *streamClient) newCall(request any) *lockv1.Call {
	c.requests = append(c.requests, request)
	call := &lockv1.Call{Id: uint64(len(c.requests))}
	switch r := request.(type) {
	case *lockv1.OpenSessionRequest:
		call.Request = &lockv1.Call_Open{Open: r}
	case *lockv1.AttachRequest:
		call.Request = &lockv1.Call_Attach{Attach: r}
	case *lockv1.KeepAliveRequest:
		call.Request = &lockv1.Call_KeepAlive{KeepAlive: r}
	case *lockv1.AcquireRequest:
		call.Request = &lockv1.Call_Acquire{Acquire: r}
	case *lockv1.ReleaseRequest:
		call.Request = &lockv1.Call_Release{Release: r}
	case *lockv1.CancelRequest:
		call.Request = &lockv1.Call_Cancel{Cancel: r}
	case *lockv1.CloseSessionRequest:
		call.Request = &lockv1.Call_Close{Close: r}
	case *lockv1.FastOp:
		call.Request = &lockv1.Call_Fast{Fast: r}
	}
	return call
}

// send sends one frame.
func (c *streamClient) send(requests ...any) {
	frame := new(lockv1.SessionRequest)
	for _, r := range requests {
		frame.Calls = append(frame.Calls, c.newCall(r))
	}
	c.w.step(Input{Kind: StreamFrame, Stream: c.id, Frame: frame})
}

// start sends one call and returns its ID.
func (c *streamClient) start(request any) uint64 { return c.startRejected(request, nil) }

// startRejected is like start, with the middleware's verdict.
func (c *streamClient) startRejected(request any, f *lockv1.Failure) uint64 {
	call := c.newCall(request)
	c.w.step(Input{Kind: StreamFrame, Stream: c.id, Rejections: []*lockv1.Failure{f},
		Frame: &lockv1.SessionRequest{Calls: []*lockv1.Call{call}}})
	return call.Id
}

// rejection starts a call, and returns its failure if it fails at once.
func (c *streamClient) rejection(request any) *lockv1.Failure {
	id := c.start(request)
	return c.finals[id].GetFailure()
}

// await runs the simulation until the call has its final reply, and no further.
func (c *streamClient) await(t *testing.T, id uint64) *lockv1.Reply {
	t.Helper()
	for end := c.w.now + time.Minute; c.finals[id] == nil; {
		if c.w.now >= end {
			t.Fatalf("%v has no reply; the stream's status is %v", c.requests[id-1], c.status)
		}
		if !c.w.deliverOne() {
			c.w.advance(end)
		}
	}
	return c.finals[id]
}

func (c *streamClient) do(t *testing.T, request any) *lockv1.Reply {
	t.Helper()
	return c.await(t, c.start(request))
}

// nextAcquire returns the first attempt of a new acquire. It polls unless waitMS is 0.
func (c *streamClient) nextAcquire(name string, waitMS uint64) *lockv1.AcquireRequest {
	c.seq++
	c.pending[c.seq] = true
	c.acquires[c.seq] = &lockv1.AcquireRequest{
		Name: name, Seq: c.seq, WaitMs: &waitMS, Poll: waitMS > 0, FirstAttempt: true,
	}
	return c.acquires[c.seq]
}

// repeatOf returns a later attempt of an acquire.
func (c *streamClient) repeatOf(seq uint64) *lockv1.AcquireRequest {
	r := proto.CloneOf(c.acquires[seq])
	r.FirstAttempt = false
	return r
}

// acquire starts an acquire and returns its seq.
func (c *streamClient) acquire(name string, waitMS uint64) uint64 {
	c.start(c.nextAcquire(name, waitMS))
	return c.seq
}

// hold acquires a free lock, waits for the grant, and returns its seq.
func (c *streamClient) hold(t *testing.T, name string) uint64 {
	t.Helper()
	if r := c.do(t, c.nextAcquire(name, 0)); !r.GetAcquire().GetGranted() {
		t.Fatalf("acquire of %s: got %v, want a grant", name, r)
	}
	return c.seq
}

func (c *streamClient) forget(seq uint64) {
	delete(c.pending, seq)
	delete(c.tokens, seq)
	delete(c.tags, seq)
}

func (c *streamClient) release(seq uint64) uint64 {
	r := &lockv1.ReleaseRequest{Name: c.acquires[seq].Name, Token: c.tokens[seq], Seq: seq}
	c.forget(seq)
	return c.start(r)
}

func (c *streamClient) releaseAll() {
	for _, seq := range slices.Sorted(maps.Keys(c.tokens)) {
		c.release(seq)
	}
}

func (c *streamClient) cancel(seq uint64) uint64 {
	c.forget(seq)
	return c.start(&lockv1.CancelRequest{Name: c.acquires[seq].Name, Seq: seq})
}

// byTag returns a KeepAlive with the tags of all holds and waits.
func (c *streamClient) byTag() *lockv1.KeepAliveRequest {
	r := &lockv1.KeepAliveRequest{Tags: map[string]uint64{}}
	for seq, tag := range c.tags {
		r.Tags[tag] += seq
	}
	return r
}

func (c *streamClient) closeByTag() *lockv1.CloseSessionRequest {
	return &lockv1.CloseSessionRequest{Tags: slices.Sorted(maps.Keys(c.byTag().Tags))}
}

// repeat repeats the unfinished requests (H8, H11). Its frame also keeps the stream from becoming idle.
func (c *streamClient) repeat() {
	var requests []any
	for _, request := range c.unfinished {
		if r, ok := request.(*lockv1.AcquireRequest); !ok {
			requests = append(requests, request)
		} else if c.pending[r.Seq] {
			requests = append(requests, c.repeatOf(r.Seq))
		}
	}
	c.unfinished = nil
	c.send(requests...)
}

// settleAndRepeat is like settle for clients that repeat their unfinished requests.
func (w *sim) settleAndRepeat(clients ...*streamClient) {
	w.settle()
	for _, c := range clients {
		c.repeat()
	}
	w.settleFor(500 * time.Millisecond)
}

// receive handles a frame of the gateway. It panics if the frame violates G2.
func (c *streamClient) receive(frame *StreamSend) {
	if c.ended {
		panic(fmt.Sprintf("stream %d got %+v after its end", c.id, *frame))
	}
	c.ended, c.status = frame.End, frame.Failure
	c.wasted += frame.Wasted
	if frame.Renew {
		c.renews++
	}
	for _, r := range frame.Replies {
		if c.finals[r.Id] != nil {
			panic(fmt.Sprintf("stream %d got %v after %v", c.id, r, c.finals[r.Id]))
		}
		request := c.requests[r.Id-1]
		transient := codes.Code(r.GetFailure().GetCode()) == codes.Unavailable
		if !r.More {
			c.finals[r.Id] = r
			if transient || r.GetAcquire().GetQueued() {
				c.unfinished = append(c.unfinished, request)
			}
		}
		if opened := r.GetOpen(); opened != nil {
			c.token = opened.SessionId
		}
		if a, ok := request.(*lockv1.AcquireRequest); ok && c.pending[a.Seq] {
			c.onAcquireReply(a.Seq, r, transient)
		}
	}
}

func (c *streamClient) onAcquireReply(seq uint64, r *lockv1.Reply, transient bool) {
	c.failures[seq] = r.GetFailure()
	switch a := r.GetAcquire(); {
	case transient || reason.Of(r.GetFailure()) == reason.CallSuperseded:
	case a.GetGranted():
		delete(c.pending, seq)
		c.tokens[seq], c.tags[seq] = a.Token, a.Tag
	case a.GetQueued():
		c.tags[seq] = a.Tag
		if r.More {
			c.queued[seq] = append(c.queued[seq], a)
		}
	default:
		c.forget(seq)
	}
}
