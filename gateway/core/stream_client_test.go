package core

import (
	"cmp"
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
	"google.golang.org/protobuf/reflect/protoreflect"
)

// streamClient drives one stream. It repeats calls and renews only when a test tells it to.
type streamClient struct {
	w      *sim
	id     StreamID
	reader *Reader
	*clientSession

	requests      []proto.Message                      // by call ID, from 1
	finals        map[uint64]*lockv1.Reply             // by call ID
	undeliverable map[uint64]Reply                     // by call ID
	queued        map[uint64][]*lockv1.AcquireResponse // the replies with `more`, by seq
	// unfinished has the requests whose replies ask for a repeat.
	unfinished []proto.Message

	renews []string // from StreamSend.Renew
	window uint32   // the latest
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
func (w *sim) connect(id StreamID) *streamClient { return w.connectAs(id, "", 0) }

func (w *sim) connectAs(id StreamID, caller string, owner shard.Owner) *streamClient {
	c := &streamClient{w: w, id: id, reader: NewReader(plainSessions{}, caller, owner),
		finals: map[uint64]*lockv1.Reply{}, undeliverable: map[uint64]Reply{},
		queued: map[uint64][]*lockv1.AcquireResponse{}}
	c.clientSession = &clientSession{acquires: map[uint64]*lockv1.AcquireRequest{}, pending: map[uint64]bool{},
		tokens: map[uint64]uint64{}, tags: map[uint64]string{}, failures: map[uint64]*lockv1.Failure{}}
	w.streams[id] = c
	w.step(Input{Kind: StreamOpened, Stream: id, Caller: caller})
	return c
}

// open opens a session of an account of its own.
func (w *sim) open(id StreamID) *streamClient { return w.openAs(id, fmt.Sprint("client-", id)) }

func (w *sim) openAs(id StreamID, client string) *streamClient {
	c := w.connect(id)
	c.start(&lockv1.OpenSessionRequest{Client: client})
	return c
}

// openFailure returns the rejection of the OpenSession that was the stream's first call, or nil.
func (c *streamClient) openFailure() *lockv1.Failure { return c.finals[1].GetFailure() }

// attach opens another stream for the session of a, and sends nothing.
func (w *sim) attach(id StreamID, a *streamClient) *streamClient {
	c := w.connect(id)
	c.clientSession = a.clientSession
	return c
}

func (c *streamClient) disconnect() { c.w.step(Input{Kind: StreamClosed, Stream: c.id}) }

func (c *streamClient) session() shard.SessionID {
	id, _ := plainSessions{}.Verify(c.token)
	return id.Session
}

// newCall numbers a copy of a request. The copy names the client's session, unless it names another.
func (c *streamClient) newCall(request proto.Message) *Call {
	c.requests = append(c.requests, request)
	call := &Call{ID: uint64(len(c.requests)), Request: proto.Clone(request)}
	if r, ok := request.(interface{ GetSessionId() string }); ok && r.GetSessionId() == "" {
		m := call.Request.ProtoReflect()
		m.Set(m.Descriptor().Fields().ByName("session_id"), protoreflect.ValueOfString(c.token))
	}
	return call
}

// sendCalls sends one frame.
func (c *streamClient) sendCalls(calls ...*Call) {
	for _, call := range calls {
		call.State = c
		c.reader.Prepare(call)
	}
	c.w.step(Input{Kind: StreamFrame, Stream: c.id, Calls: calls})
}

// send sends requests in one frame.
func (c *streamClient) send(requests ...proto.Message) {
	var calls []*Call
	for _, r := range requests {
		calls = append(calls, c.newCall(r))
	}
	c.sendCalls(calls...)
}

// start sends one call and returns its ID.
func (c *streamClient) start(request proto.Message) uint64 {
	return c.startWith(request, func(*Call) {})
}

// startWith is like start, but lets edit change the call first.
func (c *streamClient) startWith(request proto.Message, edit func(*Call)) uint64 {
	call := c.newCall(request)
	edit(call)
	c.sendCalls(call)
	return call.ID
}

func (c *streamClient) abort(id uint64) { c.sendCalls(&Call{ID: id, Abort: true}) }

func (c *streamClient) halfClose() { c.w.step(Input{Kind: StreamFrame, Stream: c.id, Last: true}) }

func fastDescribe(name string) *lockv1.DescribeRequest {
	return &lockv1.DescribeRequest{Name: name, Tier: lockv1.Tier_TIER_FAST}
}

func fastAcquire(name string, token uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{Name: name, Tier: lockv1.Tier_TIER_FAST, Token: &token}
}

// rejection starts a call, and returns its failure if it fails at once.
func (c *streamClient) rejection(request proto.Message) *lockv1.Failure {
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

func (c *streamClient) do(t *testing.T, request proto.Message) *lockv1.Reply {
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

// repeat repeats the unfinished requests (H8, H11).
func (c *streamClient) repeat() {
	var requests []proto.Message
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

// receive handles a frame of the gateway.
func (c *streamClient) receive(frame *StreamSend) {
	if c.ended {
		panic(fmt.Sprintf("stream %d got %+v after its end", c.id, *frame))
	}
	c.ended, c.status = frame.End, frame.Failure
	c.window = cmp.Or(frame.Window, c.window)
	c.renews = append(c.renews, frame.Renew...)
	for _, reply := range frame.Replies {
		r := lockv1.NewReply(reply.Response)
		if reply.Failure != nil {
			r = lockv1.NewReply(reply.Failure)
		}
		r.Id, r.More = reply.Call.ID, reply.More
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

func (c *streamClient) receiveUndeliverable(r Reply) {
	if r.More || c.w.core.streams[c.id] != nil {
		panic(fmt.Sprintf("stream %d is open, or %+v is not final", c.id, r))
	}
	c.undeliverable[r.Call.ID] = r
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
