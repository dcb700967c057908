package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// maxFrameAge is the age beyond which a client frame is not executed. The age is measured from the gateway
// timestamp that the frame echoes.
const maxFrameAge = 30 * time.Second

// streamTable holds the session streams of a gateway.
type streamTable struct {
	*env
	byID      map[StreamID]*stream
	bySession map[shard.SessionID]*stream
	renewals  renewals
	fast      *fastTable
}

// stream is one client's session stream.
type stream struct {
	*env
	table *streamTable
	id    StreamID
	owner shard.Owner // of a session that the stream opens
	// account is the identity. Without access control it is the address until Open or Resume, then the client name.
	account string
	slot    charge
	sess    session       // zero until Open or Resume
	token   string        // the latest session token sent to or received from the client
	closer  *streamCloser // nil until Close
	dropped bool

	openedAt, lastReceived, lastSent Time
	waited                           Time // how long the latest frame may have waited in a paused gateway
	frameIndex                       int  // index in Output.Streams; stale after the Output is reset
	pingTimer                        timer.Timer

	halfClosed bool
	drainTimer timer.Timer

	renewal  renewal
	acquires map[uint64]*streamOp // incomplete, by seq
	ops      int                  // incomplete strict operations of all kinds
	fastOps  int                  // incomplete

	opsCharge, upkeepCharge charge // the sums for the strict operations
}

func (t *streamTable) open(in *Input) {
	st := &stream{env: t.env, table: t, id: in.Stream, owner: in.Owner, account: in.Caller, openedAt: t.now(),
		lastReceived: t.now(), lastSent: t.now(), acquires: map[uint64]*streamOp{}}
	t.byID[st.id] = st
	st.pingTimer.Fire, st.drainTimer.Fire = st.ping, st.endIfDrained
	st.renewal.acksDue.Fire = func() {
		if st.renewal.acks != nil {
			st.frame()
		}
	}
	if t.stopping {
		st.end(shuttingDown())
	} else if f := st.recharge(1); f != nil {
		st.end(f)
	} else {
		t.timers.After(&st.pingTimer, route.PingInterval)
	}
}

// recharge sets the stream's charge to its current account. A returned failure must end the stream.
func (st *stream) recharge(units int) (f *lockv1.Failure) {
	if st.slot.units != int64(units) || st.slot.account != st.account {
		st.slot.refund()
		st.slot, f = st.pools.streams.take(st.account, units)
	}
	return f
}

// shutdown directs all clients to resume at another gateway.
func (t *streamTable) shutdown() {
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		t.byID[id].emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_GoAway{GoAway: &lockv1.GoAwayEvent{}}})
	}
}

// ping runs periodically. It ends the stream if the client has been silent for too long, and otherwise
// ensures that the client has a recent gateway timestamp to echo.
func (st *stream) ping() {
	if st.now()-st.lastReceived > route.IdleTimeout {
		st.end(fail(codes.DeadlineExceeded, reason.StreamIdleTimeout, "", "a frame at least every 30 s",
			"no frame was received on this stream for 30 s; resume the session on a new stream"))
		return
	}
	st.replaceToken()
	// A frame that follows an unanswered renewal postpones the client's failover, and this gateway may not even have
	// received the renewal. Pings are therefore withheld for as long as the client's timestamp stays fresh.
	if st.now()-st.lastSent >= maxFrameAge-2*route.PingInterval {
		st.frame()
	}
	st.checkDrained()
	st.timers.After(&st.pingTimer, route.PingInterval)
}

// replaceToken sends the client a new session token if the key of its current one is being rotated out.
func (st *stream) replaceToken() {
	if next := st.cfg.Tokens.Replace(st.token); next != "" {
		st.token = next
		st.emit(&lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_SessionToken{SessionToken: &lockv1.SessionTokenEvent{SessionId: next}},
		})
	}
}

// checkDrained schedules endIfDrained for later in this step if the stream is half-closed.
func (st *stream) checkDrained() {
	if st.halfClosed {
		st.timers.Set(&st.drainTimer, 0)
	}
}

// endIfDrained ends a half-closed stream with OK unless an operation, renewal, registration or close is incomplete.
func (st *stream) endIfDrained() {
	if st.ops+st.fastOps == 0 && st.closer == nil && !st.renewal.queued &&
		!slices.ContainsFunc(st.sess.regs, func(g *registration) bool { return g.state != regLive }) {
		st.end(nil)
	}
}

// frame returns the stream's frame in the current Output, adding one if necessary. It flushes batched renewal acks, so
// that later events cannot overtake them.
func (st *stream) frame() *StreamSend {
	out := st.out
	if st.frameIndex >= len(out.Streams) || out.Streams[st.frameIndex].Stream != st.id {
		st.frameIndex, st.lastSent = len(out.Streams), st.now()
		out.Streams = append(out.Streams, StreamSend{Stream: st.id, Time: millis(st.now())})
	}
	f := &out.Streams[st.frameIndex]
	f.Account = st.account
	if h := &st.renewal; h.acks != nil {
		e := h.takeAcks()
		if e.ElapsedMs = uint32(millis(st.sess.ttl)); e.Number == h.number {
			e.ElapsedMs = uint32(millis(st.now() - h.arrived))
		}
		f.Events = append(f.Events, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Renewed{Renewed: e}})
	}
	return f
}

func (st *stream) emit(e *lockv1.SessionEvent) {
	if !st.dropped {
		f := st.frame()
		f.Events = append(f.Events, e)
	}
}

// end closes the stream with status f, or with OK if f is nil.
func (st *stream) end(f *lockv1.Failure) {
	if st.dropped {
		return
	}
	if f != nil {
		st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Failed{Failed: &lockv1.FailedEvent{Failure: f}}})
	}
	frame := st.frame()
	frame.End, frame.Failure = true, f
	st.drop()
}

// drop discards the stream's state. Its holds and waits remain in the shards until the session resumes or expires (G7).
func (st *stream) drop() {
	t := st.table
	delete(t.byID, st.id)
	if t.bySession[st.sess.id] == st {
		delete(t.bySession, st.sess.id)
	}
	st.slot.refund()
	st.opsCharge.refund()
	st.upkeepCharge.refund()
	st.dropped = true
	st.timers.Stop(&st.pingTimer)
	st.timers.Stop(&st.drainTimer)
	st.timers.Stop(&st.renewal.acksDue)
	if x := st.closer; x != nil {
		st.timers.Stop(&x.timeout)
		x.search.Stop()
	}
	st.routes.DropUnrouted(st.owns)
	st.sess.discard()
	st.renewal.stop()
}

// owns reports whether unrouted work belongs to this stream.
func (st *stream) owns(w route.Rerouter) bool {
	o, isOp := w.(*streamOp)
	f, _ := w.(pendingFollow)
	return isOp && o.stream == st || f.stream == st
}

func (st *stream) handleFrame(frame *lockv1.SessionRequest, rejections []*lockv1.Failure) {
	f := st.checkFrame(frame)
	st.lastReceived = st.now()
	st.waited = min(st.pauses.maxWait(st.now()), st.now()-fromMillis(frame.EchoMs))
	for i := 0; i < len(frame.Ops) && f == nil && !st.dropped; i++ {
		var rejection *lockv1.Failure
		if rejections != nil {
			rejection = rejections[i]
		}
		if st.sess.streamGen == 0 {
			if f = rejection; f == nil {
				f = st.handleFirstOp(frame.Ops[i], frame.Ops[i+1:])
			}
		} else if st.closer == nil {
			st.sess.firstIncompleteSeq = max(st.sess.firstIncompleteSeq, frame.FirstIncompleteSeq)
			f = st.handleOp(frame.Ops[i], rejection)
		} else { // operations after Close are ignored, but each renewal gets a report
			st.renewal.number = max(st.renewal.number, frame.Ops[i].GetRenew().GetNumber())
		}
	}
	if (st.closer != nil || st.renewal.reportDue) && !st.dropped {
		st.renewal.reportDue = false
		st.reportUnreachable()
	}
	if f != nil {
		st.end(f)
	}
}

func (st *stream) checkFrame(f *lockv1.SessionRequest) *lockv1.Failure {
	switch now := millis(st.now()); {
	case now > max(f.EchoMs, millis(st.openedAt))+millis(maxFrameAge):
		return fail(codes.DeadlineExceeded, reason.StaleRequest, "echo_ms", "must be at most 30 s old",
			"the frame is more than 30 s old and was not executed; resume the session on a new stream")
	case f.EchoMs > now:
		return protocolError("echo_ms", "must be a server_time_ms received on this stream")
	case len(f.Ops) > MaxFrameOps:
		return fail(codes.InvalidArgument, reason.FrameTooLarge, "ops", "must be at most 1024 in a frame",
			fmt.Sprintf("a frame must have at most %d ops (has %d)", MaxFrameOps, len(f.Ops)))
	}
	// A shard ID is one byte on the wire, so a frame could otherwise occupy the event loop for a long time.
	shards, entries := len(st.routes.Shards), 0
	for _, op := range f.Ops {
		if inventory := op.GetInventory(); inventory != nil {
			entries += cmp.Or(len(inventory.Shards), shards)
		}
	}
	if limit := 2*shards + maxUnknownShards; entries > limit {
		return LimitReached("inventory_entries", limit)
	}
	return nil
}

// handleFirstOp opens or resumes the session. A returned failure ends the stream.
func (st *stream) handleFirstOp(first *lockv1.SessionOp, following []*lockv1.SessionOp) *lockv1.Failure {
	switch o := first.GetOp().(type) {
	case *lockv1.SessionOp_Open:
		id, f := st.newIdentity(st.owner, o.Open.GetClient(), o.Open.TtlMs)
		if f == nil {
			f = st.bind(id, 1)
		}
		if f == nil {
			f = st.admitter.admitStream(st.account)
		}
		if f == nil {
			st.token = st.cfg.Tokens.Mint(id)
			st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Opened{Opened: &lockv1.OpenedEvent{
				SessionId: st.token, TtlMs: millis(id.TTL)}}})
		}
		return f
	case *lockv1.SessionOp_Resume:
		return st.resume(o.Resume, following)
	}
	return protocolError("ops", "must begin with open or resume on a new stream")
}

// resume continues a session on this stream. The renewals, of which the first must follow in the same frame, install
// the new stream generation in the shards that they list.
func (st *stream) resume(r *lockv1.ResumeOp, following []*lockv1.SessionOp) *lockv1.Failure {
	id, f := st.verify(r.GetSessionId())
	switch previous := st.table.bySession[id.Session]; {
	case f != nil:
		return f
	case id.Unary:
		return invalid("session_id", "must come from a stream; a session from OpenSession cannot be resumed")
	case r.StreamGen == 0:
		return invalid("stream_gen", "must be 1 plus the number of streams that the session had before")
	case !slices.ContainsFunc(following, func(o *lockv1.SessionOp) bool { return o.GetRenew() != nil }):
		return protocolError("ops", "must include a renew op after a resume op")
	case previous != nil && previous.sess.streamGen >= r.StreamGen:
		return superseded()
	case previous != nil:
		previous.end(superseded())
	}
	if f := st.bind(id, r.StreamGen); f != nil {
		return f
	}
	st.emit(&lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Resumed{Resumed: &lockv1.ResumedEvent{TtlMs: millis(id.TTL)}},
	})
	st.token = r.SessionId
	st.replaceToken()
	return nil
}

func (st *stream) bind(id Identity, streamGen uint64) *lockv1.Failure {
	if st.owner == 0 {
		st.account = cmp.Or(id.Client, st.account)
	}
	st.sess = session{id: id.Session, ttl: id.TTL, client: id.Client, account: st.account, streamGen: streamGen}
	st.table.bySession[id.Session] = st
	st.opsCharge = charge{pool: &st.pools.ops, account: st.account}
	st.upkeepCharge = charge{pool: &st.pools.upkeepOps, account: st.account}
	return st.recharge(1)
}

// handleOp executes an operation of an open session, unless the middleware has rejected it. A returned failure ends the
// stream; an acquire, cancel, release or fast operation is only rejected individually.
func (st *stream) handleOp(msg *lockv1.SessionOp, rejection *lockv1.Failure) *lockv1.Failure {
	switch o := msg.GetOp().(type) {
	case *lockv1.SessionOp_Acquire:
		st.acquire(o.Acquire, rejection)
	case *lockv1.SessionOp_Cancel:
		r := o.Cancel
		st.accept(&streamOp{op: op{kind: opCancel}, seq: r.Seq}, r.Name,
			cmp.Or(checkSeq(r.Seq), checkName(r.Name), rejection))
	case *lockv1.SessionOp_Release:
		r := o.Release
		st.accept(&streamOp{op: op{kind: opRelease, token: r.Token}, seq: r.Seq}, r.Name,
			cmp.Or(checkSeq(r.Seq), checkName(r.Name), checkToken(r.Token), rejection))
	case *lockv1.SessionOp_Fast:
		st.table.fast.serveStream(st, o.Fast, rejection)
	default:
		if rejection != nil && (msg.GetRenew() == nil || !isOverQuota(rejection)) {
			return rejection
		}
		return st.handleSessionOp(msg, rejection != nil)
	}
	return nil
}

// handleSessionOp executes an operation that concerns the session as a whole. A returned failure ends the stream.
func (st *stream) handleSessionOp(msg *lockv1.SessionOp, overQuota bool) *lockv1.Failure {
	switch o := msg.GetOp().(type) {
	case *lockv1.SessionOp_Renew:
		if o.Renew.Number <= st.renewal.number {
			return protocolError("number", "must increase with each renew op")
		}
		st.table.renewals.receive(st, o.Renew, overQuota)
	case *lockv1.SessionOp_Close:
		st.close(o.Close.GetAllListed())
	case *lockv1.SessionOp_Inventory:
		st.resync(o.Inventory)
	case *lockv1.SessionOp_Open, *lockv1.SessionOp_Resume:
		return protocolError("ops", "may contain open or resume only as the first operation of a stream")
	default:
		return protocolError("ops", "must contain only operations that this gateway supports")
	}
	return nil
}
