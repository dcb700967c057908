package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/admit"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// minShrunkCalls is the size up to which a stream's table of calls keeps its memory.
const minShrunkCalls = 256

// A stream carries the calls of one client. It has no state that a call on another stream would need (G3).
//
// A stream *lasts* if it has a slot in the pool of streams, and may then stay open between its calls. Any other stream
// ends after its calls, and each of them is charged for the stream too. That is a stream whose first frame is its last,
// such as a unary request, or a stream that found no slot. The latter is not rejected, because late renewals can fill
// the pool with the streams of all gateways' sessions, and the sessions of a failed gateway must still renew.
type stream struct {
	*env
	core *Core
	id   StreamID
	// account is that of the caller. If mayRename is set, the first call with another account replaces it.
	account   string
	mayRename bool
	// slot is in the pool of streams or, until the first call of a stream that does not last, in that of renewals.
	slot charge

	calls     map[uint64]*call // incomplete, by Call.ID
	peakCalls int
	window    admit.Window

	idleSince  Time
	idleTimer  timer.Timer
	frameIndex int // index in Output.Streams; stale after the Output is reset

	// A draining stream ends with status when it has no incomplete call.
	draining bool
	status   *lockv1.Failure
	ended    bool
}

func (c *Core) openStream(in *Input) *stream {
	st := &stream{env: c.env, core: c, id: in.Stream, account: in.Caller, calls: map[uint64]*call{}}
	c.streams[st.id] = st
	switch {
	case in.Last:
	case c.stopping:
		st.end(shuttingDown())
	default:
		st.idleSince, st.idleTimer.Fire = c.now(), st.endIfIdle
		c.timers.After(&st.idleTimer, StreamIdleTimeout)
		st.mayRename = true
		st.slot, st.status = st.pools.streams.take(st.account, 1)
		if !st.lasts() {
			st.waitWithoutSlot()
		}
	}
	return st
}

func (st *stream) lasts() bool { return st.slot.pool == &st.pools.streams }

// rename moves the stream from its caller's address to a client name, which may have room where the address has none.
// If the name has no room, status has the reason. A stream with calls then keeps its slot, because those calls have not
// been charged for the stream (G14).
func (st *stream) rename(account string) {
	st.mayRename = false
	needsSlot := st.lasts() && len(st.calls) > 0
	st.slot.refund()
	st.slot, st.status = st.pools.streams.take(account, 1)
	if needsSlot && !st.lasts() {
		account = st.account
		st.pools.streams.Charge(account, 1)
		st.slot, st.status = charge{&st.pools.streams, account, 1}, nil
	}
	st.account = account
}

// waitWithoutSlot charges a stream whose first call, which may be a renewal, has not arrived.
func (st *stream) waitWithoutSlot() {
	var f *lockv1.Failure
	st.slot, f = st.pools.renewalCalls.take(st.account, CostlyCallUnits)
	if f != nil {
		st.end(f)
	}
}

// handleFrame starts or aborts the calls of a frame.
func (st *stream) handleFrame(in *Input) {
	wasDraining := st.draining
	st.draining = false // the frame's first call must not end the stream
	for _, c := range in.Calls {
		earlier := st.calls[c.ID]
		switch {
		case c.Abort:
			if earlier != nil {
				earlier.abandon(true)
			}
		case st.ended:
			st.reply(Reply{Call: c, Failure: callerGone()})
		case earlier != nil:
			f := fail(codes.InvalidArgument, reason.Protocol, "id", "must not be that of a call in progress",
				fmt.Sprintf("the id %d belongs to a call in progress", c.ID))
			st.end(f)
			st.reply(Reply{Call: c, Failure: f})
		default:
			st.start(c, in)
		}
	}
	if in.Last || wasDraining || len(in.Calls) > 0 && !st.lasts() {
		st.drain(nil)
	}
}

func (st *stream) start(c *Call, in *Input) {
	cl := st.newCall(c)
	if st.mayRename && c.account != st.account {
		st.rename(c.account)
	}
	if !st.lasts() {
		st.slot.refund()
	}
	cl.stream, cl.waited, st.calls[c.ID] = st, in.Waited, cl
	if !c.IsRenewal() {
		st.window.Waited(in.Waited, st.now())
	}
	st.incomplete++
	st.peakCalls = max(st.peakCalls, len(st.calls))
	if f := st.core.startCall(cl); f != nil {
		cl.fail(f)
	}
}

func (st *stream) endIfIdle() {
	if len(st.calls) > 0 {
		st.idleSince = st.now()
	}
	if due := st.idleSince + StreamIdleTimeout; due > st.now() {
		st.timers.Set(&st.idleTimer, due)
		return
	}
	st.end(fail(codes.DeadlineExceeded, reason.StreamIdleTimeout, "", "",
		"the stream has had no call for two minutes; open another stream for the next call"))
}

// drain ends the stream once all its calls are complete. The first status other than nil counts.
func (st *stream) drain(status *lockv1.Failure) {
	st.draining, st.mayRename, st.status = true, false, cmp.Or(st.status, status)
	if len(st.calls) == 0 {
		st.end(st.status)
	}
}

// shutdown fails the calls that wait, whose clients continue them at other gateways, and drains the stream.
func (st *stream) shutdown() {
	for _, cl := range st.sortedCalls() {
		if cl.onShutdown != nil && !cl.done {
			cl.onShutdown()
		}
	}
	st.drain(shuttingDown())
}

// sortedCalls returns the incomplete calls, oldest first (G9).
func (st *stream) sortedCalls() []*call {
	return slices.SortedFunc(maps.Values(st.calls), func(a, b *call) int { return cmp.Compare(a.id, b.id) })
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

// reply outputs a reply. Once the stream has ended, the reply is not for the client, but only completes the call.
func (st *stream) reply(r Reply) {
	if st.ended {
		st.out.Undeliverable = append(st.out.Undeliverable, r)
		return
	}
	if !r.Call.replied && !r.Call.IsRenewal() {
		st.window.Replied(st.now())
		if st.window.Throttled(st.now()) {
			st.throttled++
		}
	}
	r.Call.replied = true
	frame := st.frame()
	frame.Replies, frame.Window = append(frame.Replies, r), uint32(st.window.Size(st.now()))
}

// complete outputs the final reply to a call.
func (st *stream) complete(cl *call, response proto.Message, f *lockv1.Failure) {
	delete(st.calls, cl.ID)
	st.incomplete--
	if st.peakCalls > minShrunkCalls && len(st.calls) < st.peakCalls/16 { // a map never shrinks
		st.calls, st.peakCalls = maps.Collect(maps.All(st.calls)), len(st.calls)
	}
	st.idleSince = st.now()
	st.reply(Reply{Call: cl.Call, Response: response, Failure: f})
	if st.draining {
		st.drain(nil)
	}
}

// end closes the stream with status f, or with OK if f is nil.
func (st *stream) end(f *lockv1.Failure) {
	if !st.ended {
		frame := st.frame()
		frame.End, frame.Failure = true, f
		st.drop()
	}
}

// drop discards the stream's state, and abandons its calls (G7).
func (st *stream) drop() {
	st.ended = true
	delete(st.core.streams, st.id)
	st.slot.refund()
	st.timers.Stop(&st.idleTimer)
	if len(st.calls) > 0 {
		for _, cl := range st.sortedCalls() {
			if !cl.done {
				cl.abandon(false)
			}
		}
	}
}
