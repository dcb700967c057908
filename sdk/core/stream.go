package core

import (
	"maps"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// streamTable holds the session's streams. It dials a gateway when an attempt needs it.
type streamTable struct {
	s          *Session
	byID       map[StreamID]*stream
	lastStream StreamID
	lastCall   uint64

	denial   *lockv1.Failure // the latest one, unless a gateway has replied since
	deniedAt Time            // the first such denial
	denials  int             // their number
	// rejecters has the gateways that have rejected the session's token since any gateway replied.
	rejecters map[*gateway]bool
}

// A stream is the state of one Session RPC, starting before its dial.
type stream struct {
	s       *Session
	gateway *gateway
	id      StreamID
	// timer starts the dial, and then drops the stream one timeout after silentSince.
	timer timer
	// silentSince is the time of the first request after the latest frame if awaited is set, and else of that frame.
	silentSince Time
	awaited     bool

	dialed, connected bool
	hasSession        bool // its first call has been sent
	responded         bool

	unsent []*attempt          // those that wait for the connection, in order
	sent   map[uint64]*attempt // by call ID
}

// An attempt is one request on one stream.
type attempt struct {
	sender      sender
	stream      *stream
	sentAt      Time // K1
	sent, ended bool
	held        bool // it has had a reply with More
	hedge       bool // it is the hedge of a call
	earnsCredit bool // a prompt response lets its call's window grow
	failFast    bool // see Call.fail_fast
}

// attempts has the requests for one item that may be in flight.
type attempts []*attempt

func (list *attempts) add(at *attempt) {
	over := func(old *attempt) bool { return old == at || !old.inFlightAt(old.stream.gateway) }
	*list = append(slices.DeleteFunc(*list, over), at)
}

func (list *attempts) inFlightAt(g *gateway) bool {
	return slices.ContainsFunc(*list, func(at *attempt) bool { return at.inFlightAt(g) })
}

// A sender owns attempts.
type sender interface {
	// wantsReply reports whether an attempt that has not been sent is still worth a handshake.
	wantsReply() bool
	// encode returns the request when the stream can take it, or nil if it is no longer needed.
	encode() *lockv1.Call
	// onReply receives a reply other than a failure.
	onReply(*attempt, *lockv1.Reply)
	// onFailure ends the attempt. If the stream has broken, it must not start another before the step's end.
	onFailure(*attempt, failure)
}

// inFlightAt reports whether the given gateway may still be working on the attempt, which may be nil.
func (at *attempt) inFlightAt(g *gateway) bool {
	if at == nil || at.ended || at.stream.gateway != g {
		return false
	}
	return !at.sent || at.stream.s.now < at.sentAt+at.stream.timeout()
}

func (t *streamTable) init(s *Session) {
	*t = streamTable{s: s, byID: map[StreamID]*stream{}, rejecters: map[*gateway]bool{}}
}

// removeOthers drops all streams but one, which may be nil, without notifying the senders.
func (t *streamTable) removeOthers(keep *stream) {
	for _, g := range t.s.failover.ring {
		if g.stream != nil && g.stream != keep {
			g.stream.remove()
		}
	}
}

// isFatal records the failure of a gateway's stream, and reports whether it ends the session. Denials, validation
// errors and quotas without a retry delay are fatal until the session is open. After that, denials are retried for one
// TTL, within which a new credential can still save the leases (H14).
func (t *streamTable) isFatal(g *gateway, f failure) bool {
	s := t.s
	switch f.reason() {
	case reason.SessionInvalid, reason.SessionForeign, reason.WrongCluster:
		t.rejecters[g] = true // a single gateway may be misconfigured, so all must agree
		return len(t.rejecters) == len(s.failover.ring)
	case reason.QuotaExceeded:
		return !s.isOpen() && f.hint() == 0
	}
	switch f.code() {
	case codes.Unauthenticated, codes.PermissionDenied:
		if t.denial == nil {
			t.deniedAt, t.denials = s.now, 0
		}
		t.denial = f.Failure
		t.denials++
		return !s.isOpen() || s.now-t.deniedAt >= s.cfg.TTL
	case codes.Unimplemented, codes.InvalidArgument:
		return !s.isOpen()
	}
	return false
}

// deniesNewWork reports whether a stream's failure is a denial that a new credential has not cured. The first ends a
// stream whose credential has expired, and the second can come from a pooled connection with an old certificate.
func (t *streamTable) deniesNewWork(f failure) bool { return f.Failure == t.denial && t.denials > 2 }

// send starts an attempt, which must have its sender.
func (t *streamTable) send(g *gateway, at *attempt) {
	if g.stream == nil {
		t.open(g)
	}
	st := g.stream
	at.stream = st
	if st.connected {
		st.write(at)
	} else {
		st.unsent = append(st.unsent, at)
	}
}

func (t *streamTable) open(g *gateway) {
	t.lastStream++
	st := &stream{s: t.s, gateway: g, id: t.lastStream, sent: map[uint64]*attempt{}}
	st.timer.owner = st
	t.byID[st.id], g.stream = st, st
	if g.dialAt <= t.s.now {
		st.dial()
	} else {
		t.s.timers.set(&st.timer, g.dialAt)
	}
}

// timeout is longer until the session is open. It has no lease to save then, and further handshakes would delay those
// of the sessions that do.
func (st *stream) timeout() time.Duration {
	if !st.s.isOpen() {
		return 2 * st.s.cfg.timeout()
	}
	return st.s.cfg.timeout()
}

func (st *stream) dial() {
	s, index := st.s, st.gateway.index
	st.dialed, st.awaited, st.silentSince = true, true, s.now
	s.timers.set(&st.timer, s.now+s.cfg.timeout())
	endpoint := (s.cfg.First + index) % s.cfg.Endpoints
	s.out.Dial = append(s.out.Dial, Dial{Stream: st.id, Gateway: index, Endpoint: endpoint})
}

func (st *stream) onTimer() {
	switch s, end := st.s, st.silentSince+st.timeout(); {
	case !st.dialed:
		st.dial()
	case s.now < end:
		s.timers.set(&st.timer, end)
	default:
		if st.awaited { // otherwise it is only unused
			s.failover.onTimeout(st.gateway)
		}
		st.drop(StreamEnded)
	}
}

func (st *stream) onDialing() {
	if !slices.ContainsFunc(st.unsent, func(at *attempt) bool { return at.sender.wantsReply() }) {
		st.gateway.hedgedAt = 0 // the budget is for dials
		st.drop(StreamEnded)
	}
}

func (st *stream) onConnected() {
	unsent := st.unsent
	st.connected, st.unsent = true, nil
	for _, at := range unsent {
		st.write(at)
	}
}

// write hands an attempt to the caller. Until the session is open, a stream carries only the attempt that opens it.
func (st *stream) write(at *attempt) {
	s := st.s
	var call *lockv1.Call
	if s.isOpen() || !st.hasSession {
		call = at.sender.encode()
	}
	if call == nil {
		at.ended = true
		if !st.hasSession { // the handshake was all that the gateway had to answer
			st.awaited = false
			s.failover.onResponse(st.gateway)
		}
		return
	}
	if !st.hasSession && s.isOpen() {
		attach := &lockv1.Call_Attach{Attach: &lockv1.AttachRequest{SessionId: s.token}}
		s.out.Sends = append(s.out.Sends, Send{st.id, &lockv1.Call{Request: attach}})
	}
	s.streams.lastCall++
	call.Id, call.FailFast = s.streams.lastCall, at.failFast
	at.sent, at.sentAt = true, s.now
	if !st.awaited {
		st.awaited, st.silentSince = true, s.now
	}
	st.hasSession, st.sent[call.Id] = true, at
	s.out.Sends = append(s.out.Sends, Send{st.id, call})
}

func (st *stream) onFrame(frame *lockv1.SessionResponse) {
	s, g := st.s, st.gateway
	st.responded, st.awaited, st.silentSince = true, false, s.now
	g.failures, s.streams.denial = 0, nil
	clear(s.streams.rejecters)
	s.failover.onResponse(g)
	for _, r := range frame.Replies {
		at := st.sent[r.GetId()] // nil once the stream has been dropped
		if at == nil {
			continue
		}
		at.ended = !r.More
		if at.ended {
			delete(st.sent, r.Id)
		}
		if f := r.GetFailure(); f != nil {
			at.sender.onFailure(at, failure{Failure: f})
		} else {
			at.sender.onReply(at, r)
		}
		at.held = true
	}
}

func (st *stream) onBroken(cause *lockv1.Failure) {
	s, g := st.s, st.gateway
	if cause == nil {
		cause = StreamEnded
	}
	if s.streams.isFatal(g, failure{cause, true}) {
		s.end(Loss{Reason: LostSession}, cause)
		return
	}
	// Each call backs off too, but new calls could otherwise cause dials at any rate.
	g.dialAt = s.now + min(s.cfg.backoff(g.failures), s.cfg.step())
	g.failures++
	s.failover.onBroken(g)
	st.drop(cause)
}

// drop removes the stream, and fails its attempts.
func (st *stream) drop(cause *lockv1.Failure) {
	var attempts []*attempt
	for _, id := range slices.Sorted(maps.Keys(st.sent)) {
		attempts = append(attempts, st.sent[id])
	}
	attempts = append(attempts, st.unsent...)
	st.remove()
	for _, at := range attempts {
		at.ended = true
		at.sender.onFailure(at, failure{cause, true})
	}
}

func (st *stream) remove() {
	s := st.s
	delete(s.streams.byID, st.id)
	s.timers.set(&st.timer, 0)
	st.gateway.stream, st.sent, st.unsent = nil, nil, nil
	if st.dialed {
		s.out.Drop = append(s.out.Drop, st.id)
	}
}
