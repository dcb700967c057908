package core

import (
	"maps"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// minGateways is the number of gateways that a session distinguishes behind a single endpoint. That may be a load
// balancer or a name with several addresses, where another connection can reach another gateway.
const minGateways = 3

// Gateways returns the number of gateways that a session with the given number of endpoints distinguishes.
func Gateways(endpoints int) int {
	if endpoints == 1 {
		return minGateways
	}
	return endpoints
}

// gateways holds the session's streams. It dials a gateway when an attempt needs it, and diagnoses nothing: its users
// choose another gateway when they are late.
type gateways struct {
	s *Session
	// all is in the client's order of preference. The load is even if each client uses the first one that works.
	all []*gateway
	// preferred is where calls and renewals start.
	preferred *gateway

	streams    map[StreamID]*stream
	lastStream StreamID
	lastCall   uint64

	denial   *lockv1.Failure // the latest one, unless a gateway has been useful since
	deniedAt Time            // the first such denial
	// rejecters has the gateways that have rejected the session's token since any gateway was useful.
	rejecters map[*gateway]bool
}

// A gateway is one way to reach the cluster.
type gateway struct {
	table *gateways
	index int
	// current takes new attempts. previous was replaced, but may still respond. Both may be nil.
	current, previous *stream

	// These are reset by a useful reply.
	failures     int  // of its streams
	dialAt       Time // the earliest time of the next dial
	replacements int
}

// A stream is the state of one Session RPC, starting before its dial.
type stream struct {
	gateway *gateway
	id      StreamID
	// timer starts the dial, and then closes the stream after maxSilence.
	timer       timer
	silentSince Time
	replaces    StreamID

	dialed, connected bool
	hasSession        bool // its first call has been sent
	responded         bool
	// uselessSince is the time of the dial until that succeeds, and then of the first request after the latest useful
	// reply, or 0.
	uselessSince Time

	// unsent has the attempts that wait for the connection, in order, and unsentOf has them by sender.
	unsent   []*attempt
	unsentOf map[sender]*attempt
	sent     map[uint64]*attempt // by call ID
}

// An attempt is one request on one stream.
type attempt struct {
	sender sender
	stream *stream
	sent   bool
	sentAt Time // K1
	// held is set after a reply with More.
	held bool
	// repeat is set if the attempt of a call follows one that was late or has failed.
	repeat bool
}

// A sender owns attempts.
type sender interface {
	// newAttempt returns a zero attempt.
	newAttempt() *attempt
	// wantsReply reports whether an attempt that has not been sent is still worth a handshake.
	wantsReply() bool
	// encode returns the request when the stream can take it, or nil if it is no longer needed.
	encode(*attempt) *lockv1.Call
	// onReply receives a reply other than a failure, and reports whether it shows that the gateway is useful.
	onReply(*attempt, *lockv1.Reply) (useful bool)
	// onFailure ends the attempt. If the stream has broken, it must not start another before the step's end.
	onFailure(*attempt, failure)
}

func (t *gateways) init(s *Session) {
	*t = gateways{s: s, streams: map[StreamID]*stream{}, rejecters: map[*gateway]bool{}}
	for i := range Gateways(s.cfg.Endpoints) {
		t.all = append(t.all, &gateway{table: t, index: i})
	}
	t.preferred = t.all[0]
}

// after returns the successor of a gateway. It skips those that have just failed, unless all others have.
func (t *gateways) after(g *gateway) *gateway {
	n := len(t.all)
	for i := 1; i < n; i++ {
		if next := t.all[(g.index+i)%n]; next.available() {
			return next
		}
	}
	if g.available() {
		return g
	}
	return t.all[(g.index+1)%n]
}

// keepOnly prefers a stream, and drops the others that have sent their first call.
func (t *gateways) keepOnly(keep *stream) {
	t.preferred = keep.gateway
	for _, g := range t.all {
		for _, st := range []*stream{g.current, g.previous} {
			if st != nil && st != keep && st.hasSession {
				st.drop(StreamEnded)
			}
		}
	}
}

// close drops all streams without notifying the senders.
func (t *gateways) close() {
	for _, id := range slices.Sorted(maps.Keys(t.streams)) {
		t.streams[id].remove()
	}
}

// isFatal records the failure of a gateway's stream, and reports whether it ends the session. Denials, validation
// errors and quotas without a retry delay are fatal until the session is open. After that, denials are retried for one
// TTL, within which a new credential can still save the leases (H14).
func (t *gateways) isFatal(g *gateway, f failure) bool {
	s := t.s
	switch f.reason() {
	case reason.SessionInvalid, reason.SessionForeign, reason.WrongCluster:
		t.rejecters[g] = true // a single gateway may be misconfigured, so all must agree
		return len(t.rejecters) == len(t.all)
	case reason.QuotaExceeded:
		return !s.isOpen() && f.hint() == 0
	}
	switch f.code() {
	case codes.Unauthenticated, codes.PermissionDenied:
		if t.denial == nil {
			t.deniedAt = s.now
		}
		t.denial = f.Failure
		return !s.isOpen() || s.now-t.deniedAt >= s.cfg.TTL
	case codes.Unimplemented, codes.InvalidArgument:
		return !s.isOpen()
	}
	return false
}

func (g *gateway) available() bool { return g.dialAt <= g.table.s.now }

func (g *gateway) responsive() bool { return g.current != nil && g.current.responded }

// needsConnection reports whether the next attempt would replace the current stream.
func (g *gateway) needsConnection() bool { return g.current != nil && g.current.uselessForTooLong() }

// send starts an attempt. If the sender already has one that waits for the connection, it returns that instead, so
// that the repeats of an outage do not all arrive at its end.
func (g *gateway) send(from sender) *attempt {
	if g.current == nil {
		g.openStream(0)
	} else if g.needsConnection() {
		g.replaceStream()
	}
	st := g.current
	if at := st.unsentOf[from]; at != nil {
		return at
	}
	at := from.newAttempt()
	at.sender, at.stream = from, st
	if st.connected {
		st.write(at)
	} else {
		st.unsent, st.unsentOf[from] = append(st.unsent, at), at
	}
	return at
}

func (g *gateway) openStream(replaces StreamID) {
	t := g.table
	t.lastStream++
	st := &stream{gateway: g, id: t.lastStream, replaces: replaces}
	st.unsentOf, st.sent = map[sender]*attempt{}, map[uint64]*attempt{}
	st.timer.owner = st
	t.streams[st.id], g.current = st, st
	if g.available() {
		st.dial()
	} else {
		t.s.timers.set(&st.timer, g.dialAt)
	}
}

// replaceStream tries a new connection. Of the earlier ones it keeps the latest, or an older one whose handshake may
// only be slow.
func (g *gateway) replaceStream() {
	kept, dropped := g.current, g.previous
	g.replacements++
	g.openStream(kept.id)
	if dropped != nil && !dropped.responded && !kept.responded {
		kept, dropped = dropped, kept
	}
	g.previous = kept
	if dropped != nil {
		dropped.drop(StreamEnded)
	}
}

// uselessForTooLong reports whether the stream has been useless for long enough to try a new connection. A session that
// is not open has no lease to save, and its handshakes would delay those of the sessions that do.
func (st *stream) uselessForTooLong() bool {
	s, limit := st.gateway.table.s, maxSilentUselessTime
	if st.uselessSince == 0 || s.now-st.uselessSince <= max(minUselessTime, s.renewer.lateAfter()) {
		return false
	}
	if st.responded {
		limit = maxUselessTime
	}
	if s.leases.anySuspended() { // H16
		limit = min(limit, max(s.cfg.TTL/2, minUselessTime))
	}
	allowed := limit
	if s.isOpen() {
		allowed = doubled(s.cfg.uselessTime(), st.gateway.replacements, limit)
	}
	return s.now-st.uselessSince > allowed
}

func (st *stream) dial() {
	g, s := st.gateway, st.gateway.table.s
	st.dialed, st.silentSince, st.uselessSince = true, s.now, max(s.now, 1)
	s.timers.set(&st.timer, s.now+maxSilence)
	s.out.Dial = append(s.out.Dial, Dial{
		Stream: st.id, Gateway: g.index, Endpoint: (s.cfg.First + g.index) % s.cfg.Endpoints, Replaces: st.replaces,
	})
}

func (st *stream) onTimer() {
	s := st.gateway.table.s
	switch {
	case !st.dialed:
		st.dial()
	case s.now < st.silentSince+maxSilence:
		s.timers.set(&st.timer, st.silentSince+maxSilence)
	default:
		st.drop(StreamEnded)
	}
}

func (st *stream) onDialing() {
	if !slices.ContainsFunc(st.unsent, func(at *attempt) bool { return at.sender.wantsReply() }) {
		st.drop(StreamEnded)
	}
}

func (st *stream) onConnected() {
	unsent := st.unsent
	st.connected, st.unsent, st.unsentOf, st.uselessSince = true, nil, nil, 0
	for _, at := range unsent {
		st.write(at)
	}
}

// write hands an attempt to the caller. Until the session is open, the only attempts are those that open it.
func (st *stream) write(at *attempt) {
	t, s := st.gateway.table, st.gateway.table.s
	if st.hasSession && !s.isOpen() {
		return
	}
	call := at.sender.encode(at)
	if call == nil {
		return
	}
	if !st.hasSession && s.isOpen() {
		attach := &lockv1.Call_Attach{Attach: &lockv1.AttachRequest{SessionId: s.token}}
		s.out.Sends = append(s.out.Sends, Send{st.id, &lockv1.Call{Request: attach}})
	}
	t.lastCall++
	call.Id = t.lastCall
	at.sent, at.sentAt = true, s.now
	if st.uselessSince == 0 { // the time for which the stream was unused must not count against the reply
		st.uselessSince, st.silentSince = s.now, s.now
	}
	st.hasSession, st.sent[call.Id] = true, at
	s.out.Sends = append(s.out.Sends, Send{st.id, call})
}

func (st *stream) onFrame(frame *lockv1.SessionResponse) {
	st.responded, st.silentSince = true, st.gateway.table.s.now
	for _, r := range frame.Replies {
		at := st.sent[r.GetId()] // nil once the stream has been dropped
		if at == nil {
			continue
		}
		if !r.More {
			delete(st.sent, r.Id)
		}
		// The stream counts as useful before the sender can start another attempt on it.
		uselessSince := st.uselessSince
		st.uselessSince = 0
		if st.deliver(at, r) {
			st.onUseful()
		} else {
			st.uselessSince = earlier(st.uselessSince, uselessSince)
		}
		at.held = true
	}
}

func (st *stream) deliver(at *attempt, r *lockv1.Reply) (useful bool) {
	if f := (failure{Failure: r.GetFailure()}); f.Failure != nil {
		at.sender.onFailure(at, f)
		return !f.inconclusive()
	}
	return at.sender.onReply(at, r)
}

func (st *stream) onUseful() {
	g := st.gateway
	g.failures, g.dialAt, g.replacements, g.table.denial = 0, 0, 0, nil
	clear(g.table.rejecters)
	if st == g.previous && !g.responsive() {
		g.current, g.previous = g.previous, g.current
	}
}

func (st *stream) onBroken(cause *lockv1.Failure) {
	g, t, s := st.gateway, st.gateway.table, st.gateway.table.s
	if cause == nil {
		cause = StreamEnded
	}
	if t.isFatal(g, failure{cause, true}) {
		s.end(Loss{Reason: LostSession}, cause)
		return
	}
	if st == g.current {
		backoff := doubled(minDialBackoff, g.failures, min(maxDialBackoff, s.cfg.repeatInterval()))
		g.dialAt = s.now + s.cfg.spread(backoff)
		g.failures++
		if g == t.preferred {
			t.preferred = t.after(g)
		}
	}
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
		at.sender.onFailure(at, failure{cause, true})
	}
}

func (st *stream) remove() {
	g, s := st.gateway, st.gateway.table.s
	if g.current == st {
		g.current = nil
	} else if g.previous == st {
		g.previous = nil
	}
	delete(g.table.streams, st.id)
	s.timers.set(&st.timer, 0)
	st.sent, st.unsent, st.unsentOf = nil, nil, nil
	if st.dialed {
		s.out.Drop = append(s.out.Drop, st.id)
	}
}
