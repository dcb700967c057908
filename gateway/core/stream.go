package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// streamCallIDs is the start of the IDs that the Core assigns to the calls of streams.
const streamCallIDs CallID = 1 << 63

// streamTable holds the session streams of a gateway.
type streamTable struct {
	*env
	byID      map[StreamID]*stream
	bySession map[shard.SessionID]*streamGroup
	lastCall  CallID
	fast      *fastTable
	// startCall is Core.startCall, which unary calls use too.
	startCall func(*call, any) *lockv1.Failure
}

// streamGroup describes the streams of one session. It does not list them, so that a client with many streams cannot
// multiply the cost of a hint or of a stream's end.
type streamGroup struct {
	size int
	// counted is the session's part of Limits.Sessions, if its account had room.
	counted charge
	// latest has carried the session's latest call for the strict tier, and gets the hints. It is nil if it has ended.
	latest *stream
}

// stream carries the calls of one session. It saves verifying the session's token for each, and has no other state of
// the session.
type stream struct {
	*env
	table *streamTable
	id    StreamID
	owner shard.Owner // of a session that the stream opens
	// account is the identity. Without access control it is the address until the first call, then the client name.
	account string
	slot    charge
	// overLimit is set if the account had its share of streams. The stream then ends with it once it is drained.
	overLimit *lockv1.Failure

	session Identity
	group   *streamGroup // nil until the first call
	token   string       // the session's; empty until the first call
	// newcomer is set from the opening of the session until one of its acquires has been admitted.
	newcomer bool

	calls     []*call // incomplete, in no particular order
	fastOps   int     // incomplete
	closeCall *call   // the latest CloseSession, or nil

	lastReceived Time
	idleTimer    timer.Timer
	frameIndex   int  // index in Output.Streams; stale after the Output is reset
	draining     bool // it ends when it has no incomplete call
	dropped      bool
}

func (t *streamTable) open(in *Input) {
	st := &stream{env: t.env, table: t, id: in.Stream, owner: in.Owner, account: in.Caller, lastReceived: t.now()}
	t.byID[st.id] = st
	st.idleTimer.Fire = st.endIfIdle
	t.timers.After(&st.idleTimer, route.IdleTimeout)
	if t.stopping {
		st.end(shuttingDown())
	} else if f := st.charge(); f != nil {
		st.end(f)
	}
}

// charge moves the stream's charge to its current account. A returned failure must end the stream.
//
// Late renewals can fill the limit with the streams of all gateways' sessions, and the sessions of a failed gateway
// must still renew. A stream beyond the limit is therefore treated like a unary KeepAlive: it is charged as one, and
// lasts only as long as its calls.
func (st *stream) charge() (f *lockv1.Failure) {
	st.slot.refund()
	st.slot, st.overLimit = st.pools.streams.take(st.account, 1)
	if st.overLimit != nil {
		st.slot, f = st.pools.renewalCalls.take(st.account, 1)
	}
	return f
}

// chargeFor returns the rejection of a call for which the stream has no room. A stream beyond the limit is charged as
// the least urgent of its calls would be without a stream, so that waits cannot displace renewals or other upkeep.
func (st *stream) chargeFor(c *lockv1.Call) *lockv1.Failure {
	if st.overLimit == nil || c.GetKeepAlive() != nil {
		return nil
	}
	p := &st.pools.calls
	if c.GetAcquire() == nil && (c.GetFast() == nil || isFastUpkeep(c.GetFast().Verb)) {
		p = &st.pools.upkeepCalls
	}
	if st.slot.pool == p || st.slot.pool == &st.pools.calls {
		return nil
	}
	slot, f := p.take(st.account, 1)
	if f == nil {
		st.slot.refund()
		st.slot = slot
	}
	return f
}

// countSession counts the stream's session for Limits.Sessions. Each renewal tries again if there was no room.
func (st *stream) countSession() {
	if g := st.group; g.counted.units == 0 {
		g.counted = st.admitter.countStream(st.account)
	}
}

// shutdown ends all streams. Their clients repeat the open calls at other gateways.
func (t *streamTable) shutdown() {
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		t.byID[id].end(shuttingDown())
	}
}

// hintLoss asks the client of a session to renew.
func (t *streamTable) hintLoss(id shard.SessionID) {
	if g := t.bySession[id]; g != nil && g.latest != nil {
		g.latest.frame().Renew = true
	}
}

func (st *stream) endIfIdle() {
	if due := st.lastReceived + route.IdleTimeout; due > st.now() {
		st.timers.Set(&st.idleTimer, due)
		return
	}
	st.end(fail(codes.DeadlineExceeded, reason.StreamIdleTimeout, "", "a frame at least every 30 s",
		"no frame was received on this stream for 30 s; attach the session to a new stream"))
}

// drain ends the stream once all its calls are complete.
func (st *stream) drain() {
	st.draining = true
	st.endIfDrained()
}

func (st *stream) endIfDrained() {
	if st.draining && len(st.calls)+st.fastOps == 0 {
		st.end(st.overLimit)
	}
}

// frame returns the stream's frame in the current Output, adding one if necessary.
func (st *stream) frame() *StreamSend {
	out := st.out
	if st.frameIndex >= len(out.Streams) || out.Streams[st.frameIndex].Stream != st.id {
		st.frameIndex = len(out.Streams)
		out.Streams = append(out.Streams, StreamSend{Stream: st.id})
	}
	f := &out.Streams[st.frameIndex]
	f.Account = st.account
	return f
}

// reply sends the result of a call: f, or response if f is nil.
func (st *stream) reply(id uint64, response any, f *lockv1.Failure, more bool) {
	if st.dropped {
		return
	}
	if f != nil {
		response = f
	}
	r := newReply(response)
	r.Id, r.More = id, more
	frame := st.frame()
	frame.Replies = append(frame.Replies, r)
}

// newReply wraps a response or a failure. The frequent replies take one allocation.
func newReply(response any) *lockv1.Reply {
	switch m := response.(type) {
	case *lockv1.AcquireResponse:
		r, result := newPair[lockv1.Reply, lockv1.Reply_Acquire]()
		r.Result, result.Acquire = result, m
		return r
	case *lockv1.ReleaseResponse:
		r, result := newPair[lockv1.Reply, lockv1.Reply_Release]()
		r.Result, result.Release = result, m
		return r
	case *lockv1.FastResult:
		r, result := newPair[lockv1.Reply, lockv1.Reply_Fast]()
		r.Result, result.Fast = result, m
		return r
	case *lockv1.Failure:
		return &lockv1.Reply{Result: &lockv1.Reply_Failure{Failure: m}}
	case *lockv1.OpenSessionResponse:
		return &lockv1.Reply{Result: &lockv1.Reply_Open{Open: m}}
	case *lockv1.KeepAliveResponse:
		return &lockv1.Reply{Result: &lockv1.Reply_KeepAlive{KeepAlive: m}}
	case *lockv1.CancelResponse:
		return &lockv1.Reply{Result: &lockv1.Reply_Cancel{Cancel: m}}
	case *lockv1.CloseSessionResponse:
		return &lockv1.Reply{Result: &lockv1.Reply_Close{Close: m}}
	}
	return &lockv1.Reply{}
}

// newPair allocates two values together.
func newPair[A, B any]() (*A, *B) {
	x := new(struct {
		a A
		b B
	})
	return &x.a, &x.b
}

// complete sends the final reply to a call.
func (st *stream) complete(cl *call, response any, f *lockv1.Failure) {
	last := len(st.calls) - 1
	st.calls[cl.streamIndex] = st.calls[last]
	st.calls[cl.streamIndex].streamIndex = cl.streamIndex
	st.calls = slices.Delete(st.calls, last, last+1)
	st.reply(cl.replyID, response, f, false)
	if cl.overQuota != nil && reason.Of(f) == reason.QuotaExceeded && !st.dropped {
		st.frame().Wasted++
	}
	st.endIfDrained()
}

// end closes the stream with status f, or with OK if f is nil.
func (st *stream) end(f *lockv1.Failure) {
	if st.dropped {
		return
	}
	frame := st.frame()
	frame.End, frame.Failure = true, f
	st.drop()
}

// drop discards the stream's state. Its calls end as if their callers had disconnected (G7).
func (st *stream) drop() {
	st.dropped = true
	delete(st.table.byID, st.id)
	if st.group != nil {
		st.detach()
	}
	st.slot.refund()
	st.timers.Stop(&st.idleTimer)
	for len(st.calls) > 0 {
		st.calls[len(st.calls)-1].disconnect()
	}
}

func (st *stream) handleFrame(frame *lockv1.SessionRequest, rejections []*lockv1.Failure) {
	st.lastReceived = st.now()
	if len(frame.Calls) > MaxFrameCalls {
		st.end(fail(codes.InvalidArgument, reason.FrameTooLarge, "calls", "must be at most 1024 in a frame",
			fmt.Sprintf("a frame must have at most %d calls (has %d)", MaxFrameCalls, len(frame.Calls))))
		return
	}
	served := false
	for i, c := range frame.Calls {
		var rejection *lockv1.Failure
		if rejections != nil {
			rejection = rejections[i]
		}
		if st.token != "" {
			st.handleCall(c, rejection)
			served = true
		} else if f := st.handleFirstCall(c, rejection); f != nil {
			st.end(f)
		}
		if st.dropped {
			return
		}
	}
	if served && st.overLimit != nil {
		st.drain()
	}
}

// handleFirstCall selects the stream's session. A returned failure ends the stream.
func (st *stream) handleFirstCall(c *lockv1.Call, rejection *lockv1.Failure) *lockv1.Failure {
	if rejection != nil {
		return rejection
	}
	switch r := c.GetRequest().(type) {
	case *lockv1.Call_Open:
		return st.openSession(c.Id, r.Open)
	case *lockv1.Call_Attach:
		session, f := st.verify(r.Attach.GetSessionId())
		if f != nil {
			return f
		}
		if f := st.attach(session); f != nil {
			return f
		}
		st.token = r.Attach.SessionId
		st.countSession()
		return nil
	}
	return fail(codes.InvalidArgument, reason.Protocol, "calls", "must begin with open or attach",
		"the first call of a stream must be open or attach")
}

func (st *stream) openSession(id uint64, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	session, f := st.newIdentity(st.owner, r.GetClient(), r.TtlMs)
	if f != nil {
		return f
	}
	if f := st.attach(session); f != nil {
		return f
	}
	if f := st.admitter.admitSession(st.account); f != nil {
		return f
	}
	st.countSession()
	st.token, st.newcomer = st.cfg.Tokens.Mint(session), true
	st.reply(id, &lockv1.OpenSessionResponse{SessionId: st.token, TtlMs: millis(session.TTL)}, nil, false)
	return nil
}

func (st *stream) attach(session Identity) *lockv1.Failure {
	st.session = session
	st.group = st.table.bySession[session.Session]
	if st.group == nil {
		st.group = new(streamGroup)
		st.table.bySession[session.Session] = st.group
	}
	st.group.size++
	if st.owner != 0 {
		return nil
	}
	st.account = cmp.Or(session.Client, st.account)
	return st.charge()
}

func (st *stream) detach() {
	g := st.group
	if g.latest == st {
		g.latest = nil
	}
	g.size--
	if g.size == 0 {
		g.counted.refund()
		delete(st.table.bySession, st.session.Session)
	}
}

// handleCall starts a call of the stream's session, unless it is invalid or the middleware has rejected it.
func (st *stream) handleCall(c *lockv1.Call, rejection *lockv1.Failure) {
	if f := st.chargeFor(c); f != nil {
		st.reply(c.GetId(), nil, f, false)
		return
	}
	if op := c.GetFast(); op != nil {
		if rejection == nil && c.FailFast {
			rejection = st.stalled(op.Name, true)
		}
		st.table.fast.serveStream(st, c.Id, op, rejection)
		return
	}
	request, f := requestOf(c)
	if _, concernsLock := request.(acquireRef); !concernsLock || !isOverQuota(rejection) {
		f = cmp.Or(f, rejection)
	}
	// A close costs a commit in each of its shards and is subject to no window, so a frame must not start many.
	isClose := c.GetClose() != nil
	if f == nil && isClose && st.closeCall != nil && !st.closeCall.done {
		f = LimitReached("stream_closes", 1)
	}
	if f != nil {
		st.reply(c.GetId(), nil, f, false)
		return
	}
	st.table.lastCall++
	cl := &call{env: st.env, id: streamCallIDs + st.table.lastCall, account: st.account, overQuota: rejection,
		session: &st.session, stream: st, streamIndex: len(st.calls), replyID: c.Id, failFast: c.FailFast}
	st.calls, st.group.latest = append(st.calls, cl), st
	if isClose {
		st.closeCall = cl
	}
	cl.setDeadline(request, 0)
	if f := st.table.startCall(cl, request); f != nil {
		cl.overQuota = nil // no leader had to check it
		cl.fail(f)
	}
}

// requestOf returns the request of a call other than the first of its stream, or the rule of streams that it violates.
func requestOf(c *lockv1.Call) (any, *lockv1.Failure) {
	var request interface{ GetSessionId() string }
	switch r := c.GetRequest().(type) {
	case *lockv1.Call_KeepAlive:
		request = r.KeepAlive
	case *lockv1.Call_Acquire:
		request = r.Acquire
	case *lockv1.Call_Release:
		request = r.Release
	case *lockv1.Call_Cancel:
		request = r.Cancel
	case *lockv1.Call_Close:
		request = r.Close
	case *lockv1.Call_Open, *lockv1.Call_Attach:
		return nil, invalid("calls", "may have open or attach only as the first call of a stream")
	default:
		return nil, fail(codes.Unimplemented, reason.Unimplemented, "", "", "this gateway does not implement the call")
	}
	if request.GetSessionId() != "" {
		return nil, invalid("session_id", "must be unset on a stream, whose first call selects the session")
	}
	if isFastCall(request) {
		return nil, invalid("tier", "must be strict on a stream; use a fast call instead")
	}
	if r, ok := request.(acquireRef); ok && r.GetSeq() == 0 {
		return nil, invalid("seq", "must be 1 or more on a stream")
	}
	return request, nil
}
