package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// stream is one attempt: dialled (next), then in use (cur).
type stream struct {
	id          StreamID
	endpoint    int
	dialledAt   Time
	until       Time // the dial is given up then
	alive       bool // asked for with Dial.Alive
	rebalance   bool // requested with Dial.Rebalance
	begunAt     Time
	heardAt     Time
	heard       bool
	established bool   // Opened or Resumed came
	leaving     bool   // the gateway asked us to go
	acked       uint64 // newest renewal acknowledged on it, or the one before its first
	renewed     bool   // a renewal was acknowledged on it
	ready       bool   // operations may be sent

	// The lists that an unchanged RenewOp and RenewedEvent refer to.
	listed  []*lockv1.KnownEpoch
	covered []*lockv1.RenewAck
}

// ready reports whether operations may be sent.
func (s *Session) ready() bool { return s.cur != nil && s.cur.ready && !s.over }

func (s *Session) emit(out *Output, op *lockv1.SessionOp) { out.Ops = append(out.Ops, op) }

// silentAt is when the stream in use is to be doubted: a third of a TTL after
// the oldest unacknowledged renewal if nothing at all was heard since, two
// thirds if something was (a shard may be without a leader). Over a slow link
// that is no silence: there it is twice as long as acknowledgements take, and long
// enough for that of the next renewal to come, but no more than two thirds of a TTL
// while those arrive in less. Streams that failed before lengthen it for one that has acknowledged nothing yet, since a resume
// may have to wait for an election, and a patience shorter than the way there
// and back would never hear anything.
func (s *Session) silentAt() Time {
	c := s.cur
	first := c.acked + 1
	if first > s.lastRenew {
		return 0
	}
	since := c.begunAt
	if s.lastRenew-first < rememberedRenewals {
		since = s.renewSent[first%rememberedRenewals]
	}
	patience := max(s.interval(), 100*time.Millisecond,
		min(max(2*s.rtt, s.interval()+4*s.way), max(2*s.interval(), s.rtt*5/4)))
	if !c.renewed {
		patience += patience * time.Duration(min(s.fails+s.flaps, 6)) / 2
	}
	if c.established && c.heard && c.heardAt > since {
		patience = max(patience, 2*s.interval())
	}
	return since + patience
}

func (s *Session) doubted(now Time) bool {
	if s.cur.leaving {
		return true
	}
	at := s.silentAt()
	return at != 0 && now >= at
}

func (s *Session) tickStreams(now Time, out *Output) {
	healthy := s.cur != nil && !s.doubted(now)
	if s.next != nil && s.next.rebalance && (!healthy || s.closing || now >= s.next.until) {
		// A probe neither delays a failover nor counts as a failed dial.
		out.Drop = append(out.Drop, s.next.id)
		s.next = nil
	}
	if s.next != nil {
		if now < s.next.until {
			return
		}
		out.Drop = append(out.Drop, s.next.id)
		s.dialFailed(now)
	}
	if healthy && s.cur.established {
		s.fails, s.endpoint = 0, (s.cur.endpoint+1)%s.cfg.Endpoints
	}
	if healthy && !s.closing && s.rtt*moveRoundTrips <= s.ttl/3 {
		if ep, ok := s.rebalancer.probe(&s.cfg, s.cur, s.ackedAt, now); ok {
			s.dial(Dial{Endpoint: ep, Rebalance: true}, now, out)
		}
	}
	if healthy || now < s.dialAt {
		return
	}
	ep := s.endpoint
	// The current endpoint comes last, but is not skipped: only its connection may be broken.
	fresh := s.cur != nil && ep == s.cur.endpoint
	s.endpoint = (ep + 1) % s.cfg.Endpoints
	s.dial(Dial{Endpoint: ep, Fresh: fresh || s.fails >= s.cfg.Endpoints}, now, out)
}

// dial fills in d.Stream and d.Alive and starts the attempt.
func (s *Session) dial(d Dial, now Time, out *Output) {
	s.lastStream++
	s.dialDeferred = false
	d.Stream, d.Alive = s.lastStream, s.cur != nil
	s.next = &stream{id: d.Stream, endpoint: d.Endpoint, dialledAt: now, until: now + s.dialPatience(),
		alive: d.Alive, rebalance: d.Rebalance}
	out.Dial = append(out.Dial, d)
}

// dialPatience is how long a dial may take. To connect takes three round trips, and where
// the distance is not known each round through the gateways gets twice the time.
func (s *Session) dialPatience() time.Duration {
	near := min(max(s.ttl/10, 250*time.Millisecond), maxDial/2)
	return min(near<<min(s.fails/s.cfg.Endpoints, 4), maxDial) + 4*s.way
}

// streamWake is when the streams need attention.
func (s *Session) streamWake(now Time) Time {
	switch {
	case s.next != nil:
		return s.next.until
	case s.cur == nil:
		return max(s.dialAt, 1)
	case s.cur.leaving:
		return max(s.dialAt, 1)
	}
	if at := s.silentAt(); at != 0 {
		return max(at, s.dialAt)
	}
	return 0
}

// dialFailed plans the next attempt: the other gateways at once, then rounds
// with growing delays.
func (s *Session) dialFailed(now Time) {
	s.next = nil
	s.fails++
	if s.fails%s.cfg.Endpoints != 0 {
		s.dialAt = now + s.jitter(10*time.Millisecond)
		return
	}
	d := min(25*time.Millisecond<<min(s.fails/s.cfg.Endpoints, 10), maxDialBackoff, max(s.ttl/5, 25*time.Millisecond))
	s.dialAt = now + d/2 + s.jitter(d/2)
}

// Connected: the dialled stream is up, as far as anybody can tell.
func (s *Session) Connected(now Time, id StreamID, out *Output) {
	s.tick(now, out)
	switch {
	case s.over || s.next == nil || s.next.id != id:
		out.Drop = append(out.Drop, id)
	case s.cur != nil && !s.doubted(now) && !s.next.rebalance:
		// The old one has come back meanwhile.
		out.Drop = append(out.Drop, id)
		s.next = nil
	default:
		if s.cur != nil {
			out.Drop = append(out.Drop, s.cur.id)
			switch {
			case !s.cur.established:
				s.fails++
			case !s.cur.renewed:
				s.flaps++
			}
		}
		s.cur, s.next = s.next, nil
		s.endpoint = (s.cur.endpoint + 1) % s.cfg.Endpoints
		s.rebalancer.streamChanged(s.cur)
		if s.cur.alive {
			s.cur.heard, s.cur.heardAt, s.way = true, now, now-s.cur.dialledAt
		}
		out.Ops = out.Ops[:0] // of the stream before
		s.begin(now, out)
	}
	s.finish(now, out)
}

// begin opens or resumes on the new stream, and says again everything that may
// not have arrived.
func (s *Session) begin(now Time, out *Output) {
	c := s.cur
	c.begunAt, c.acked = now, s.lastRenew
	if s.id == "" {
		s.attachment = 1
		ttl := uint64(s.cfg.TTL / time.Millisecond)
		s.emit(out, &lockv1.SessionOp{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: s.cfg.Client, TtlMs: &ttl}}})
		s.renew(now, out)
		return // acquires wait for Opened: a session that we never hear of must hold nothing
	}
	s.attachment++
	for _, r := range s.shards {
		r.used = r.used || len(r.members) > 0 // if it has ended, listing it saves the cancels of its lost holds
	}
	s.emit(out, &lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: s.id, StreamGen: s.attachment}}})
	s.renew(now, out)
	c.ready = true
	if s.closing {
		s.emit(out, &lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
		return
	}
	for _, id := range s.shardOrder {
		r := s.shards[id]
		r.resync, r.pending, r.parts = r.resync || r.pending, false, nil
		if r.needsInventory() {
			s.inventorySoon(now)
		}
	}
	s.sendAll(now, out)
}

// sendAll sends every operation that is not known to be answered.
func (s *Session) sendAll(now Time, out *Output) {
	s.cancels.batch = nil
	for _, a := range s.inOrder(func(a *acquire) bool { return a.phase != phaseHeld && a.phase != phaseLingering }) {
		switch a.phase {
		case phaseQueued, phaseAsked, phaseWaiting:
			s.ask(a, now, out)
		case phaseReleasing:
			s.due.set(a, 0)
			a.resent = true
			s.emitRelease(a, out)
		case phaseCancelling:
			s.cancels.resend(s, a, now, out)
		}
	}
}

// Heard: the gateway gave a sign of life that is not a frame.
func (s *Session) Heard(now Time, id StreamID, out *Output) {
	s.tick(now, out)
	if s.cur != nil && s.cur.id == id {
		s.hear(now)
	}
	s.finish(now, out)
}

func (s *Session) hear(now Time) {
	if !s.cur.heard {
		s.way = now - s.cur.begunAt
	}
	s.cur.heard, s.cur.heardAt = true, now
}

// Broken: a stream or a dial ended. f is why, as far as it is known.
func (s *Session) Broken(now Time, id StreamID, f *lockv1.Failure, out *Output) {
	s.tick(now, out)
	switch {
	case s.over:
	case s.next != nil && s.next.id == id:
		if s.next.rebalance {
			s.next = nil
		} else if s.fatal(s.next.endpoint, f) {
			s.end(Loss{Reason: LostSession}, f, out)
		} else {
			s.dialFailed(now)
		}
	case s.cur != nil && s.cur.id == id:
		s.lose(f, now, out)
	}
	s.tick(now, out)
	s.finish(now, out)
}

// lose gives up the stream in use.
func (s *Session) lose(f *lockv1.Failure, now Time, out *Output) {
	c := s.cur
	out.Drop = append(out.Drop, c.id)
	out.Ops = out.Ops[:0]
	s.cur = nil
	if s.closing && f == nil && c.established {
		// An orderly end after Close.
		s.end(Loss{Reason: LostSession}, nil, out)
		return
	}
	if s.fatal(c.endpoint, f) {
		s.end(Loss{Reason: LostSession}, f, out)
		return
	}
	if s.next != nil {
		return // another one is on its way
	}
	if c.established {
		s.dialAt = now + s.jitter(10*time.Millisecond)
		// All clients of a failed gateway reconnect at once. An idle one needs no stream
		// before its next renewal, which spreads their handshakes over a renewal interval.
		if s.dialDeferred = s.idle(); s.dialDeferred {
			s.dialAt = max(s.dialAt, min(s.renewAt, now+s.jitter(s.ttl)))
		}
		return
	}
	s.dialFailed(now)
}

// idle reports whether the session only has holds, and the last renewal covered them all.
func (s *Session) idle() bool {
	for _, a := range s.bySeq {
		if a.phase != phaseHeld || s.lease(a) < s.lastRenewAt()+s.ttl {
			return false
		}
	}
	return !s.closing
}

// dialNow ends the delay of a reconnect, because an operation needs the stream.
func (s *Session) dialNow() {
	if s.dialDeferred {
		s.dialAt, s.dialDeferred = 0, false
	}
}

// fatal: no gateway will ever take this session.
func (s *Session) fatal(endpoint int, f *lockv1.Failure) bool {
	switch f.GetDetail().GetReason() {
	case reason.SessionInvalid, reason.SessionEnded, reason.WrongCluster:
		// One gateway may be misconfigured; all of them are not.
		if !slices.Contains(s.rejectedBy, endpoint) {
			s.rejectedBy = append(s.rejectedBy, endpoint)
		}
		return len(s.rejectedBy) >= s.cfg.Endpoints
	}
	switch codes.Code(f.GetCode()) {
	case codes.Unauthenticated, codes.PermissionDenied, codes.Unimplemented, codes.InvalidArgument:
		return s.id == ""
	}
	return false
}
