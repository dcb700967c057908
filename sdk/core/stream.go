package core

import (
	"cmp"
	"maps"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// maxIdle is how long the preferred gateway's stream stays open without a request. The gateway ends it soon after.
	maxIdle = 110 * time.Second
	// probeTime is how long an idle stream may be silent after its next request.
	probeTime = 500 * time.Millisecond
)

// streamTable holds the session's streams. It dials a gateway when an attempt needs it.
type streamTable struct {
	s          *Session
	byID       map[StreamID]*stream
	lastStream StreamID
	lastCall   uint64

	denial   *lockv1.Failure // the latest denial, unless a gateway has replied since
	deniedAt Time            // the first such denial
	denials  int             // their number
	// rejecters has the gateways that have rejected the session's token since any gateway replied.
	rejecters map[*gateway]bool
}

// A stream is the state of one Stream RPC, starting before its dial.
type stream struct {
	s       *Session
	gateway *gateway
	id      StreamID
	// timer starts the dial, and then drops the stream one timeout after silentSince, unless the stream becomes idle.
	timer timer
	// silentSince is when the stream began to wait for a reply or, if no reply is due, when the last frame arrived. The
	// gateway may block some requests, such as a queued acquire. The wait for the reply to such a request begins only
	// when the time for which it may block has passed, so silentSince can be in the future.
	silentSince Time
	// awaited is set if the gateway owes a reply to the dial, or to a request that was sent after the last frame.
	awaited bool
	// blockedUntil is the latest time until which the gateway may block a request. The stream does not count as unused
	// before then.
	blockedUntil Time

	dialed, connected bool
	used              bool // a call has been sent
	responded         bool
	// idle is set from one timeout without use until the next frame. The stream may be dead meanwhile.
	idle bool

	window int // the latest that the gateway has set

	unsent []*attempt          // those that wait for the connection, in order
	sent   map[uint64]*attempt // by call ID
}

// An attempt is one request on one stream.
type attempt struct {
	sender      sender
	stream      *stream
	id          uint64        // of its Call
	sentAt      Time          // K1
	wait        time.Duration // how long the gateway may block the attempt without any reply
	sent, ended bool
	held        bool // it has had a reply with More
	hedge       bool // it is the hedge of a call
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
	// onFailure ends the attempt. If the stream has broken, it must not start another attempt before the Session's
	// current step ends.
	onFailure(*attempt, failure)
}

// inFlightAt reports whether the given gateway may still be working on the attempt, which may be nil.
func (at *attempt) inFlightAt(g *gateway) bool {
	if at == nil || at.ended || at.stream.gateway != g {
		return false
	}
	return !at.sent || at.stream.s.now < at.sentAt+at.wait+at.stream.timeout()
}

// unanswered reports whether the attempt has been sent, and has had neither a reply nor its timeout.
func (at *attempt) unanswered() bool { return at.sent && !at.held && at.inFlightAt(at.stream.gateway) }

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
		return s.token == ""
	}
	return false
}

// deniesNewWork reports whether a stream's failure is a denial that a new credential has not cured. Only the third
// denial counts, because the first denial may merely end a stream whose credential has expired, and the second denial
// can come from a pooled connection with an old certificate.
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
	st := &stream{s: t.s, gateway: g, id: t.lastStream, window: defaultWindow, sent: map[uint64]*attempt{}}
	st.timer.owner = st
	t.byID[st.id], g.stream = st, st
	if g.dialAt <= t.s.now {
		st.dial()
	} else {
		t.s.timers.set(&st.timer, g.dialAt)
	}
}

// timeout returns how long the stream waits for a reply. The timeout is doubled until the session is open. Such a
// session has no lease to save, and its further handshakes would delay the handshakes of sessions that have leases.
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
	s, end := st.s, st.silentSince+st.timeout()
	if !st.awaited {
		end = max(end, st.blockedUntil+st.timeout())
	}
	idleEnd := end - st.timeout() + maxIdle
	switch {
	case !st.dialed:
		st.dial()
	case st.idle && st.awaited:
		s.out.Silent = append(s.out.Silent, st.id)
		st.onBroken(StreamEnded)
	case s.now < end:
		s.timers.set(&st.timer, min(end, s.now+st.timeout())) // a request that does not block can make the end earlier
	case !st.awaited && st.gateway == s.failover.preferred && s.now < idleEnd:
		st.idle, st.responded, st.window = true, false, defaultWindow
		s.timers.set(&st.timer, idleEnd)
	default:
		if st.awaited { // otherwise it is only unused
			s.failover.onTimeout(st.gateway)
			s.out.Silent = append(s.out.Silent, st.id)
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

// write hands an attempt to the caller.
func (st *stream) write(at *attempt) {
	s, call := st.s, at.sender.encode()
	if !st.used && (call == nil || at.wait > 0) { // the handshake is all that the gateway has to answer for now
		st.awaited = false
		s.failover.onResponse(st.gateway)
	}
	if call == nil {
		at.ended = true
		return
	}
	s.streams.lastCall++
	call.Id, call.FailFast = s.streams.lastCall, at.failFast
	at.id, at.sent, at.sentAt = call.Id, true, s.now
	if st.idle && !st.awaited {
		s.timers.set(&st.timer, s.now+probeTime)
	}
	if due := s.now + at.wait; !st.awaited || due < st.silentSince {
		st.awaited, st.silentSince = true, due
	}
	if at.wait > 0 {
		st.blockedUntil = max(st.blockedUntil, s.now+at.wait)
	}
	st.used, st.sent[call.Id] = true, at
	s.out.Sends = append(s.out.Sends, Send{st.id, call})
}

// breaksGateway reports whether a reply is a failure that the stream's other calls would get too (H11).
func (st *stream) breaksGateway(r *lockv1.Reply) bool {
	f := failure{Failure: r.GetFailure()}
	if f.Failure == nil || st.sent[r.Id] == nil {
		return false
	}
	return !st.s.isOpen() || f.rejectsToken() || f.reason() == reason.ShuttingDown
}

// onFrame returns the failure that has broken the stream, or nil. The frame's other replies still count.
func (st *stream) onFrame(frame *lockv1.StreamResponse) (broken *lockv1.Failure) {
	s, g := st.s, st.gateway
	st.window = cmp.Or(int(frame.Window), st.window)
	if st.idle {
		st.idle = false
		s.timers.set(&st.timer, s.now+st.timeout())
	}
	if i := slices.IndexFunc(frame.Replies, st.breaksGateway); i >= 0 {
		broken = frame.Replies[i].GetFailure()
	} else {
		st.responded, st.awaited, st.silentSince = true, false, s.now
		g.failures, s.streams.denial = 0, nil
		clear(s.streams.rejecters)
		s.failover.onResponse(g)
	}
	for _, r := range frame.Replies {
		at := st.sent[r.GetId()] // nil once the stream has been dropped
		if at == nil || broken != nil && st.breaksGateway(r) {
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
	if broken != nil && g.stream == st {
		st.onBroken(broken)
	}
	return broken
}

// onEnded handles the end of the RPC. If no request was in flight, the gateway does not count as broken.
func (st *stream) onEnded(cause *lockv1.Failure) {
	if st.connected && len(st.sent) == 0 {
		st.remove()
	} else {
		st.onBroken(cmp.Or(cause, StreamEnded))
	}
}

func (st *stream) onBroken(cause *lockv1.Failure) {
	s, g, f := st.s, st.gateway, failure{cause, true}
	replacesToken := f.rejectsToken() && s.token != "" && s.leases.idle() && !st.mayExistElsewhere()
	if !replacesToken && s.streams.isFatal(g, f) {
		s.end(Loss{Reason: LostSession}, cause)
		return
	}
	// Each call backs off too, but new calls could otherwise cause dials at any rate.
	g.dialAt = s.now + min(s.cfg.backoff(g.failures), s.cfg.step())
	g.failures++
	s.failover.onBroken(g)
	st.drop(cause)
	if replacesToken {
		s.replaceToken()
	}
}

// mayExistElsewhere reports whether an acquire without a tag may hold or wait because of an attempt that is not in
// flight on this stream. Only the current session token can repeat or end such an acquire (K4).
func (st *stream) mayExistElsewhere() bool {
	here := map[sender]int{}
	for _, at := range st.sent {
		here[at.sender]++
	}
	return slices.ContainsFunc(st.s.leases.untagged.members, func(a *Acquire) bool {
		return a.phase != phasePending && a.phase != phaseAbandoned || int(a.call.unresolved) > here[a.call]
	})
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
