package core

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// maxCloseNames keeps a CloseSession with the longest names below the limit of a frame.
const maxCloseNames = 1024

// Session is the state of one session. It is not safe for concurrent use.
type Session struct {
	cfg    Config // cfg.TTL is replaced by the TTL that the gateway confirms
	timers timerQueue
	// now and out belong to the current step.
	now Time
	out *Output

	token           string          // empty until the session is open
	rejection       *lockv1.Failure // of the latest attempt to open it
	refusesAcquires bool            // set by BeginClose
	closing, closed bool
	failure         *lockv1.Failure // the cause, once it is closed
	// closesSeparately means that the session sends no CloseSession, and ends with its last acquire.
	closesSeparately bool

	failover failover
	streams  streamTable
	calls    callTable
	acquires acquireTable
	leases   leaseTable
	renewer  renewer
	fast     fastTable
}

// New returns a session that begins to open on its first Tick.
func New(cfg Config, now Time) *Session {
	cfg.RenewPhase = cmp.Or(cfg.RenewPhase, cfg.Rand())
	s := &Session{cfg: cfg, now: now}
	s.failover.init(s)
	s.streams.init(s)
	s.calls.init(s)
	s.leases.init(s)
	s.renewer.s = s
	s.fast.lines = map[string]fastLine{}
	if !cfg.NoSession {
		s.open()
	}
	return s
}

func (s *Session) open() { s.calls.newUnlimitedCall(openOp{s}).startAfter(0) }

// replaceToken handles the rejection of the token of a session that has nothing to renew (H8). Only a renewal brings a
// new token, so the token of such a session becomes invalid when the cluster key is rotated. The Session continues as a
// new session on the server.
func (s *Session) replaceToken() {
	if s.closing {
		s.end(Loss{Reason: LostClosed}, nil)
		return
	}
	s.token = ""
	for _, g := range s.failover.ring {
		if g.stream != nil {
			g.stream.drop(StreamEnded) // a late grant would belong to the old session
		}
	}
	s.open()
}

// TTL returns the TTL confirmed by the gateway, or the requested TTL until then.
func (s *Session) TTL() time.Duration { return s.cfg.TTL }

// Renewed returns the send time of the newest request that opened the session, or renewed it in at least one shard. A
// round that has nothing to renew counts as such a request.
func (s *Session) Renewed() (_ Time, ok bool) { return s.renewer.confirmedAt, s.isOpen() }

// Live reports whether the session is open, and its preferred gateway has responded on the current stream.
func (s *Session) Live() bool {
	g := s.failover.preferred
	return s.isOpen() && g != nil && g.stream != nil && g.stream.responded
}

// Responsive reports whether the preferred gateway has responded within the last second.
func (s *Session) Responsive(now Time) bool {
	return s.Live() && now-s.failover.preferred.respondedAt < time.Second
}

// Gateway returns the preferred gateway, as in Dial. While no gateway is preferred, it returns the gateway that was
// tried last.
func (s *Session) Gateway() int { return cmp.Or(s.failover.preferred, s.failover.cursor).index }

// Len returns the number of tracked acquires, including those being released or cancelled.
func (s *Session) Len() int { return s.leases.len() }

// Rejection returns the failure with which a quota or an overloaded gateway keeps the session from opening, or nil.
func (s *Session) Rejection() *lockv1.Failure { return s.rejection }

// Denial returns the failure with which a gateway has denied the session most recently, or nil if any gateway has
// served the session since then.
func (s *Session) Denial() *lockv1.Failure { return s.streams.denial }

func (s *Session) isOpen() bool { return s.token != "" || s.cfg.NoSession }

// begin starts a step, and reports whether the session still takes input. Every step ends with finish.
func (s *Session) begin(now Time, out *Output) bool {
	s.now, s.out = now, out
	s.timers.fire(now) // K2
	return !s.closed
}

// finish starts the calls and renewals that have become due.
func (s *Session) finish() {
	s.timers.fire(s.now)
	if !s.closed {
		s.renewer.tick()
		s.calls.drain()
	}
	if s.leases.empty() {
		s.acquires.nonceInUse = false
		if s.closesSeparately {
			s.end(Loss{Reason: LostClosed}, nil)
		}
	}
	if s.closed {
		s.out.Wake = 0
		return
	}
	s.out.Wake = earlier(s.timers.next(), s.renewer.next())
}

// Tick fires expired timers. It must be called at the time given in Output.Wake.
func (s *Session) Tick(now Time, out *Output) {
	s.begin(now, out)
	s.finish()
}

// Dialing reports that a dial is about to start. If the replies that have arrived since Output.Dial make the dial
// unnecessary, the stream is dropped. The call is optional.
func (s *Session) Dialing(now Time, id StreamID, out *Output) {
	if s.begin(now, out) && s.streams.byID[id] != nil {
		s.streams.byID[id].onDialing()
	}
	s.finish()
}

// Connected reports that a dial has succeeded.
func (s *Session) Connected(now Time, id StreamID, out *Output) {
	if s.begin(now, out) && s.streams.byID[id] != nil {
		s.streams.byID[id].onConnected()
	}
	s.finish()
}

// Frame handles a frame from a stream. If a reply shows that the gateway is broken, the stream is dropped, and Frame
// returns that reply's failure.
func (s *Session) Frame(now Time, id StreamID, f *lockv1.StreamResponse, out *Output) (broken *lockv1.Failure) {
	if s.begin(now, out) && s.streams.byID[id] != nil {
		broken = s.streams.byID[id].onFrame(f)
		if len(f.Renew) > 0 { // the stream carries no other session
			s.renewer.onHint()
		}
	}
	s.finish()
	return broken
}

// Broken reports that a stream has ended or its dial has failed. f is the error, or nil for a clean end.
func (s *Session) Broken(now Time, id StreamID, f *lockv1.Failure, out *Output) {
	if s.begin(now, out) && s.streams.byID[id] != nil {
		s.streams.byID[id].onEnded(f)
	}
	s.finish()
}

// BeginClose is like Close, but the session stays open for each hold for which keep(Request.Owner) returns true.
func (s *Session) BeginClose(now Time, keep func(owner any) bool, out *Output) {
	s.begin(now, out)
	s.refusesAcquires = true
	s.fast.close(keep)
	for _, a := range s.leases.members() {
		if !keep(a.req.Owner) {
			a.closeSeparately()
		}
	}
	s.finish()
}

// Close fails all pending acquires, reports all holds as lost and requests that the server release them.
// Output.Closed reports completion.
//
// CloseSession releases all holds at once. While a grant is unused, or an interrupted hold needs its lock-delay, the
// session therefore ends its acquires one by one, and leaves the interrupted hold to expire (H9).
//
// The session does not wait for the releases of fast locks; see [Session.CloseFast].
func (s *Session) Close(now Time, out *Output) {
	defer s.finish()
	if !s.begin(now, out) || s.closing {
		return
	}
	s.fast.close(nil)
	if acquires := s.leases.members(); slices.ContainsFunc(acquires, (*Acquire).forbidsCloseSession) {
		s.closing, s.closesSeparately = true, true
		for _, a := range acquires {
			a.closeSeparately()
			if a.phase == phaseDelayed {
				a.forget() // the server starts the lock-delay when the lease expires
			}
		}
		return
	}
	request := s.closeRequest()
	s.stopAcquires(Loss{Reason: LostClosed}, nil)
	if request == nil {
		s.end(Loss{Reason: LostClosed}, nil)
	} else {
		s.calls.newUnlimitedCall(closeOp{s, request}).start()
	}
}

// Abandon ends the session without notifying the server, where its holds expire.
func (s *Session) Abandon(now Time, out *Output) {
	s.begin(now, out)
	s.end(Loss{Reason: LostSession}, nil)
	s.finish()
}

// closeRequest returns the request that covers all acquires (H10), or nil if the server can have none.
func (s *Session) closeRequest() *lockv1.CloseSessionRequest {
	if s.acquires.lastSeq == 0 || !s.isOpen() {
		return nil
	}
	r := &lockv1.CloseSessionRequest{SessionId: s.token, Names: []string{s.acquires.lastName}, Nonce: s.acquires.nonce}
	for _, l := range s.leases.all() {
		if l.tag != "" {
			r.Tags = append(r.Tags, l.tag)
			continue
		}
		for _, a := range l.members {
			if a.seq != 0 && a.req.Name != s.acquires.lastName {
				r.Names = append(r.Names, a.req.Name)
			}
		}
	}
	if len(r.Names) > maxCloseNames {
		r.Tags, r.Names = nil, nil // the gateway searches all shards
	}
	return r
}

// stopAcquires reports the final Result of every acquire, and admits no more.
func (s *Session) stopAcquires(loss Loss, f *lockv1.Failure) {
	s.closing = true
	for _, l := range s.leases.all() {
		for len(l.members) > 0 {
			l.members[len(l.members)-1].onSessionEnd(loss, f)
		}
	}
}

// end terminates the session locally and drops its streams. Fast and plain calls get no Result.
func (s *Session) end(loss Loss, f *lockv1.Failure) {
	if s.closed {
		return
	}
	s.stopAcquires(loss, f)
	s.fast.onSessionEnd(f)
	s.closed, s.failure = true, f
	s.streams.removeOthers(nil)
	for len(s.timers.heap) > 0 {
		s.timers.set(s.timers.heap[0], 0)
	}
	s.out.Closed, s.out.Failure = true, f
}

// endRevoked ends the session after any shard has reported its revocation, because a revoked session must not continue
// in the other shards.
func (s *Session) endRevoked(actor, comment string) {
	message := "an admin revoked the session"
	if actor != "" {
		message = fmt.Sprintf("%s revoked the session: %s", actor, comment)
	}
	s.end(Loss{LostRevoked, actor, comment}, &lockv1.Failure{
		Code: int32(codes.Aborted), Message: message, Detail: &lockv1.ErrorDetail{Reason: reason.SessionRevoked},
	})
}

// openOp opens the session. If an attempt fails, its gateway counts as broken (H11).
type openOp struct{ s *Session }

func (o openOp) encode(*call) *lockv1.Call {
	ttl := toMillis(o.s.cfg.TTL)
	open := &lockv1.OpenSessionRequest{Client: o.s.cfg.Client, TtlMs: &ttl}
	return &lockv1.Call{Request: &lockv1.Call_Open{Open: open}}
}

func (o openOp) onResult(c *call, at *attempt, r *lockv1.Reply) {
	s, opened := o.s, r.GetOpen()
	if opened.GetSessionId() == "" {
		return // the attempt becomes late
	}
	c.finish()
	s.token, s.rejection = opened.SessionId, nil
	s.cfg.TTL = cmp.Or(fromMillis(opened.TtlMs, maxLease), s.cfg.TTL)
	s.failover.prefer(at.stream.gateway)
	s.streams.removeOthers(at.stream) // the others carry only attempts of this call
	s.renewer.start(at.sentAt)
}

func (o openOp) onFailure(_ *call, f failure) (retry bool) {
	o.s.rejection = nil
	if f.code() == codes.ResourceExhausted {
		o.s.rejection = f.Failure
	}
	return true // streamTable.isFatal has ended the session otherwise
}

// closeOp closes the session.
type closeOp struct {
	s       *Session
	request *lockv1.CloseSessionRequest
}

func (o closeOp) encode(*call) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Close{Close: o.request}}
}

func (o closeOp) onResult(c *call, _ *attempt, _ *lockv1.Reply) {
	c.finish()
	o.s.end(Loss{Reason: LostClosed}, nil)
}

func (o closeOp) onFailure(_ *call, f failure) (retry bool) {
	if !f.transient() {
		o.s.end(Loss{Reason: LostClosed}, f.Failure)
	}
	return f.transient()
}
