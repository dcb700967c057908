package core

import (
	"cmp"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// Session is the state of one session. Not safe for concurrent use.
type Session struct {
	cfg  Config // cfg.TTL is replaced by the TTL that the gateway confirms
	conn connManager

	id        string // session token; empty until the session is opened
	streamGen uint64
	closed    bool
	closing   bool
	tickedAt  Time // time of the last tick
	wakeAt    Time // the last Output.Wake

	// Acquires.
	nextSeq            uint64
	firstIncompleteSeq uint64
	bySeq              map[uint64]*acquire
	retried            map[ID]*acquire // the acquires whose seq is no longer their ID
	timers             timerHeap
	undelivered        []*acquire // the acquires in phaseUndelivered
	detached           []*acquire // migrating holds whose new shard is unknown; pruned lazily
	cancels            cancelQueue
	retries            retryQueue

	// Leases.
	shards          map[uint32]*registration
	shardOrder      []uint32 // keys of shards, sorted
	renewals        renewalLog
	renewAt         Time   // time of the next renewal
	inventoryAt     Time   // time of the next inventory request; 0 if none is scheduled
	lastInventoryAt Time   // time of the previous inventory request
	lateAt          Time   // when checkLateRenewals must run next; 0 for never
	lastShard       uint32 // shard of the newest hold or wait
}

// New returns a session that dials on its first Tick.
func New(cfg Config, now Time) *Session {
	cfg.RenewPhase = cmp.Or(cfg.RenewPhase, cfg.Rand())
	s := &Session{cfg: cfg, nextSeq: 1, firstIncompleteSeq: 1, bySeq: map[uint64]*acquire{},
		retried: map[ID]*acquire{}, shards: map[uint32]*registration{}}
	s.conn = connManager{cfg: &s.cfg, renewals: &s.renewals, endpoint: cfg.First % cfg.Endpoints, dialAt: now}
	return s
}

// TTL returns the TTL confirmed by the gateway, or the requested TTL until then.
func (s *Session) TTL() time.Duration { return s.cfg.TTL }

// FirstIncompleteSeq returns the deduplication watermark to send in the next frame.
func (s *Session) FirstIncompleteSeq() uint64 { return s.firstIncompleteSeq }

// Renewed returns when the newest acknowledged renewal was sent.
func (s *Session) Renewed() (Time, bool) { return s.renewals.ackedAt, s.renewals.acked }

// Stale reports whether there is no stream, or no renewal sent within the last d was acknowledged.
func (s *Session) Stale(now Time, d time.Duration) bool {
	return s.conn.cur == nil || !s.renewals.acked || now-s.renewals.ackedAt > d
}

// Live reports whether a stream is up and the session is open.
func (s *Session) Live() bool { return s.conn.cur != nil && s.conn.cur.established }

// Len returns the number of tracked acquires, including those being released or cancelled.
func (s *Session) Len() int { return len(s.bySeq) }

// Margin returns the allowance for clock drift and scheduling delay that is subtracted from every lease.
func (s *Session) Margin() time.Duration { return Margin(s.cfg.TTL, s.cfg.DriftPPM) }

// Margin is like [Session.Margin] for a lease with its own TTL.
func Margin(ttl time.Duration, driftPPM int) time.Duration {
	return ttl*time.Duration(driftPPM)/1_000_000 + max(minSchedulingMargin, ttl/200)
}

// ReadyStream returns the stream on which the caller may send fast operations, or 0 if there is none. The Session
// ignores their responses.
func (s *Session) ReadyStream() StreamID {
	if s.closed || s.closing || !s.conn.ready() {
		return 0
	}
	return s.conn.cur.id
}

// Connect ends an idle session's reconnect delay, because the caller waits for [Session.ReadyStream].
func (s *Session) Connect(now Time, out *Output) {
	s.conn.dialNow()
	s.Tick(now, out)
}

// Tick fires expired timers. It must be called at the time given in Output.Wake.
func (s *Session) Tick(now Time, out *Output) {
	s.tick(now, out)
	s.finish(out)
}

func (s *Session) tick(now Time, out *Output) {
	if s.closed {
		return
	}
	if s.wakeAt != 0 && now >= s.wakeAt {
		s.conn.stalled(now-max(s.wakeAt, s.tickedAt), now)
	}
	s.tickedAt = now
	if s.lateAt != 0 && now >= s.lateAt {
		s.checkLateRenewals(now, out)
	}
	for len(s.timers) > 0 && s.timers[0].due <= now && !s.closed {
		a := s.timers[0]
		s.timers.set(a, 0)
		s.fireTimer(a, now, out)
	}
	s.cancels.advance(s, now, out)
	s.retries.tick(s, now, out)
	s.conn.tick(now, s.closing, out)
	if s.conn.ready() && now >= s.renewAt {
		s.renew(now, out)
	}
	if s.conn.ready() && s.inventoryAt != 0 && now >= s.inventoryAt {
		s.requestInventories(now, out)
	}
}

// finish sets out.Stream and out.Wake. Every exported method that takes an Output ends with it.
func (s *Session) finish(out *Output) {
	out.Stream, out.Wake = 0, 0
	if s.closed {
		return
	}
	if s.conn.cur != nil {
		out.Stream = s.conn.cur.id
	}
	wake := s.conn.wake()
	if s.conn.ready() {
		wake = earlier(wake, s.renewAt)
		wake = earlier(wake, s.inventoryAt)
		wake = earlier(wake, s.cancels.wake())
	}
	wake = earlier(wake, earlier(s.lateAt, s.retries.wake()))
	if len(s.timers) > 0 {
		wake = earlier(wake, s.timers[0].due)
	}
	out.Wake, s.wakeAt = wake, wake
}

// earlier returns the earlier of two times, where 0 means never.
func earlier(a, b Time) Time {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// sortedAcquires returns the matching acquires in seq order, so that outputs do not depend on map iteration
// order (invariant K9).
func (s *Session) sortedAcquires(match func(*acquire) bool) []*acquire {
	var list []*acquire
	for _, a := range s.bySeq {
		if match(a) {
			list = append(list, a)
		}
	}
	slices.SortFunc(list, func(a, b *acquire) int { return cmp.Compare(a.seq, b.seq) })
	return list
}

// Close fails all pending acquires, reports all holds as lost and requests that the server release them.
// Output.Closed reports completion.
func (s *Session) Close(now Time, out *Output) {
	if s.closed || s.closing {
		s.finish(out)
		return
	}
	s.tick(now, out)
	s.closing = true
	s.conn.dialNow()
	for _, a := range s.sortedAcquires(func(a *acquire) bool { return a.id != 0 }) {
		s.reportSessionEnd(a, Loss{Reason: LostClosed}, nil, out)
	}
	if s.id == "" {
		s.end(Loss{Reason: LostSession}, nil, out)
	} else if s.conn.ready() {
		out.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{AllListed: s.allListed()}}})
	}
	s.finish(out)
}

// allListed reports whether the current gateway knows every shard on which the session may have an acquire.
// That is so if each sent acquire is a hold with a known registration, or was first sent on the current
// stream.
func (s *Session) allListed() bool {
	for _, a := range s.bySeq {
		held := a.phase == phaseHeld && a.reg.Number != 0
		if !held && a.phase != phaseUnsent && a.phase != phaseBackoff && a.firstSent <= s.conn.cur.startedAt {
			return false
		}
	}
	return true
}

// reportSessionEnd reports an acquire's final Result when the session ends. A pending release is reported as
// successful.
func (s *Session) reportSessionEnd(a *acquire, loss Loss, f *lockv1.Failure, out *Output) {
	switch a.phase {
	case phaseHeld:
		out.Results = append(out.Results, Result{
			ID: a.id, Owner: a.req.Owner, Kind: ResultLost, Token: a.token,
			Lost: loss.Reason, Actor: loss.Actor, Comment: loss.Comment, Failure: f,
		})
	case phaseReleasing:
		out.Results = append(out.Results, Result{ID: a.id, Owner: a.req.Owner, Kind: ResultReleased})
	case phaseUnsent, phaseSent, phaseWaiting, phaseBackoff, phaseUndelivered:
		out.Results = append(out.Results, Result{ID: a.id, Owner: a.req.Owner, Kind: ResultFailed, Failure: f,
			Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED})
	}
	s.timers.set(a, 0)
	s.disown(a)
}

// end terminates the session locally and drops its streams.
func (s *Session) end(loss Loss, f *lockv1.Failure, out *Output) {
	if s.closed {
		return
	}
	for _, a := range s.sortedAcquires(func(a *acquire) bool { return a.id != 0 }) {
		s.reportSessionEnd(a, loss, f, out)
	}
	s.closed = true
	s.timers, s.undelivered, s.detached, s.cancels, s.retries = nil, nil, nil, cancelQueue{}, retryQueue{}
	clear(s.bySeq)
	s.conn.close(out)
	out.Closed, out.Failure = true, f
}

// retryAfter returns the backoff for a failure and whether it is retryable. The server's retry hint takes
// precedence.
func (s *Session) retryAfter(f *lockv1.Failure, tries int) (time.Duration, bool) {
	hint := retryHint(f)
	switch codes.Code(f.GetCode()) {
	case codes.Unavailable, codes.Aborted:
	case codes.ResourceExhausted:
		if hint == 0 {
			return 0, false // without a hint, the limit is not transient
		}
	default:
		return 0, false
	}
	if hint > 0 {
		return hint + s.cfg.jitter(hint/2), true
	}
	return s.cfg.backoff(tries), true
}

func retryHint(f *lockv1.Failure) time.Duration {
	return time.Duration(min(f.GetDetail().GetRetryAfterMs(), 60_000)) * time.Millisecond
}

// backoff returns an exponential backoff with jitter for the given number of retries.
func (c *Config) backoff(tries int) time.Duration {
	d := min(c.RetryBase<<min(tries, 16), c.RetryMax)
	return d/2 + c.jitter(d/2)
}

// jitter returns a random duration from 1 ns to d.
func (c *Config) jitter(d time.Duration) time.Duration {
	if d <= 0 {
		return 1
	}
	return 1 + time.Duration(c.Rand()%uint64(d))
}

// Abandon ends the session without notifying the server, where its holds expire.
func (s *Session) Abandon(now Time, out *Output) {
	s.end(Loss{Reason: LostSession}, nil, out)
	s.finish(out)
}
