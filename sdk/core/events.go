package core

import (
	"math"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// Frame takes one frame of a stream.
func (s *Session) Frame(now Time, id StreamID, f *lockv1.SessionResponse, out *Output) {
	s.tick(now, out)
	if s.over || s.cur == nil || s.cur.id != id {
		s.finish(now, out)
		return
	}
	if s.cur.ready && s.doubted(now) { // it is back: so may the leases be
		s.renewBy(now)
	}
	s.hear(now)
	for _, e := range f.Events {
		if s.over || s.cur == nil || s.cur.id != id {
			break
		}
		s.event(e, now, out)
	}
	s.tick(now, out)
	s.finish(now, out)
}

func (s *Session) event(e *lockv1.SessionEvent, now Time, out *Output) {
	switch e := e.GetEvent().(type) {
	case *lockv1.SessionEvent_Opened:
		if s.id != "" || e.Opened.SessionId == "" {
			return
		}
		s.id = e.Opened.SessionId
		s.established(e.Opened.TtlMs, now)
		s.cur.ready = true
		s.sendAll(now, out)
	case *lockv1.SessionEvent_Resumed:
		s.established(e.Resumed.TtlMs, now)
	case *lockv1.SessionEvent_Renewed:
		s.renewed(e.Renewed, now, out)
	case *lockv1.SessionEvent_Granted:
		s.granted(e.Granted, now, out)
	case *lockv1.SessionEvent_Waiting:
		s.waiting(e.Waiting, now, out)
	case *lockv1.SessionEvent_Ended:
		s.ended(e.Ended, now, out)
	case *lockv1.SessionEvent_Cancelled:
		s.cancelled(e.Cancelled, now)
	case *lockv1.SessionEvent_Released:
		s.released(e.Released, now, out)
	case *lockv1.SessionEvent_Lost:
		if r := s.at(e.Lost.Shard, e.Lost.Registration, now, out); r != nil {
			s.lostHold(e.Lost.Shard, e.Lost.Registration, e.Lost.Hold, now, out)
			if r.known != 0 && e.Lost.Epoch == r.known+1 {
				r.known++ // with a gap the next Renewed tells what is missing (K6)
			}
		}
	case *lockv1.SessionEvent_RegistrationEnded:
		r := e.RegistrationEnded
		after := isGone
		if len(r.MovedToShards) > 0 {
			after = livesOn
		}
		s.registrationEnded(r.Shard, r.Registration, Loss{lostReason(r.Reason), r.Actor, r.Comment}, after, now, out)
		s.expectStrays(r.MovedToShards)
	case *lockv1.SessionEvent_Inventory:
		s.inventory(e.Inventory, now, out)
	case *lockv1.SessionEvent_Closed:
		if s.closing {
			s.end(Loss{Reason: LostSession}, e.Closed.Failure, out)
		}
	case *lockv1.SessionEvent_GoAway:
		s.cur.leaving = true
	case *lockv1.SessionEvent_Failed:
		s.lose(e.Failed.Failure, now, out)
	}
}

// established: the gateway took the session.
func (s *Session) established(ttlMS uint64, now Time) {
	if ttl := time.Duration(ttlMS) * time.Millisecond; ttl > 0 && ttl <= time.Hour {
		s.ttl = ttl
		// Sessions that begin or come back all at once don't stay in step.
		s.renewAt = min(s.renewAt, now+s.beat()-s.jitter(s.beat()))
	}
	s.cur.established = true
	s.fails, s.rejectedBy = 0, nil
}

func lostReason(r lockv1.LostReason) LostReason {
	switch r {
	case lockv1.LostReason_LOST_REASON_FORCED:
		return LostForced
	case lockv1.LostReason_LOST_REASON_REVOKED:
		return LostRevoked
	case lockv1.LostReason_LOST_REASON_RELEASED_BY_TOKEN:
		return LostReleasedByToken
	case lockv1.LostReason_LOST_REASON_CLOSED:
		return LostClosed
	}
	return LostExpired
}

// granted: the acquire holds its lock, unless that is over already.
func (s *Session) granted(g *lockv1.GrantedEvent, now Time, out *Output) {
	a := s.bySeq[g.Seq]
	if a == nil {
		if g.Seq == 0 || g.Seq >= s.nextSeq {
			return
		}
		// Nobody has it. If the service still holds it, the list will say so.
		s.suspectGhost(g.Shard, now)
		return
	}
	switch a.phase {
	case phaseAsked, phaseWaiting:
	case phaseBacked, phaseHeld:
		if g.Token == a.token {
			a.own = max(a.own, a.firstSent+leaseOf(g.LeaseMs))
			s.deliverIfLasting(a, now, out)
		} else {
			s.suspectGhost(g.Shard, now)
		}
		return
	default:
		return // a release or cancel is on its way
	}
	if s.at(g.Shard, g.Registration, now, out) == nil {
		if s.bySeq[g.Seq] == a && (a.phase == phaseAsked || a.phase == phaseWaiting) {
			s.again(a, true, s.soon(a.tries), now, out) // of a registration that is over; the hold may live on
		}
		return
	}
	if s.bySeq[g.Seq] != a || a.phase != phaseAsked && a.phase != phaseWaiting {
		return // it went with the registration before
	}
	s.retries.admitted(s, a, now, out)
	s.assign(a, Registration{g.Shard, g.Registration})
	a.token, a.epoch = g.Token, g.Epoch
	a.own, a.at = a.firstSent+leaseOf(g.LeaseMs), now
	a.phase = phaseBacked
	s.backed = append(s.backed, a)
	s.due.set(a, now+s.ttl)
	s.deliverIfLasting(a, now, out)
	if a.phase == phaseBacked {
		s.renewBy(now)
	} else if !s.shards[g.Shard].listed {
		s.renewBy(s.lease(a) - s.ttl/2) // no renewal in flight extends this lease
	}
}

func leaseOf(ms uint64) time.Duration {
	return time.Duration(min(ms, 3_600_000)) * time.Millisecond
}

// deliverIfLasting leaves a grant whose lease is nearly over to the next cover, which is
// a round trip away. Leases of waits count from when they were asked for: if such a wait
// has moved to a shard that has acknowledged nothing yet, its holder would lose it before
// the renewal that follows the grant is acknowledged.
func (s *Session) deliverIfLasting(a *acquire, now Time, out *Output) {
	if s.lease(a)-now >= s.ttl/3 {
		s.deliver(a, now, out)
	}
}

// deliver hands a granted acquire to its caller if its lease is not over, and no
// event that was dropped since the grant may have ended it: a list may show that none did.
func (s *Session) deliver(a *acquire, now Time, out *Output) {
	if a.phase != phaseBacked || a.isStray() || !a.listed && s.shards[a.reg.Shard].needed() > a.epoch || now >= s.deadline(a) {
		return
	}
	for i, b := range s.backed {
		if b == a {
			s.backed = append(s.backed[:i], s.backed[i+1:]...)
			break
		}
	}
	a.phase, a.suspect, a.tries, a.toldAt = phaseHeld, false, 0, now
	s.passDone()
	if a.req.MaxHold > 0 {
		a.capAt = now + min(a.req.MaxHold, math.MaxInt64-now)
	}
	out.Results = append(out.Results, Result{ID: a.id, Kind: ResultGranted, Seq: a.seq, Token: a.token, Registration: a.reg,
		Deadline: a.own - s.Margin(), CapAt: a.capAt})
	s.watch(a)
}

func (s *Session) waiting(w *lockv1.WaitingEvent, now Time, out *Output) {
	a := s.bySeq[w.Seq]
	if a == nil && w.Seq != 0 && w.Seq < s.nextSeq {
		s.suspectGhost(w.Shard, now)
	}
	if a == nil || a.phase != phaseAsked && a.phase != phaseWaiting {
		return
	}
	if s.at(w.Shard, w.Registration, now, out) == nil || s.bySeq[w.Seq] != a {
		return
	}
	s.retries.admitted(s, a, now, out)
	a.phase, a.tries = phaseWaiting, 0
	s.settled(a, Registration{w.Shard, w.Registration})
	if a.at == 0 {
		a.at = now
	}
	out.Results = append(out.Results, Result{ID: a.id, Kind: ResultQueued, Seq: a.seq, Position: w.Position, Holders: w.Holders})
}

// ended: the acquire holds nothing and never will.
func (s *Session) ended(e *lockv1.EndedEvent, now Time, out *Output) {
	a := s.bySeq[e.Seq]
	if a == nil {
		return
	}
	switch a.phase {
	case phaseAsked, phaseWaiting, phaseBacked:
	case phaseHeld, phaseReleasing, phaseLingering, phaseCancelling:
		switch {
		case e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED && s.livesElsewhere(a):
			s.suspectGhost(a.reg.Shard, now)
		case e.Reason == lockv1.EndReason_END_REASON_HOLD_ENDED || e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED:
			s.lostThere(a, Loss{Reason: LostExpired}, now, out)
		}
		return
	default:
		return
	}
	if a.phase == phaseBacked && e.Reason == lockv1.EndReason_END_REASON_REJECTED {
		return // of another asking; the inventory said that it is granted
	}
	switch e.Reason {
	case lockv1.EndReason_END_REASON_BUSY:
		s.fail(a, e, out)
	case lockv1.EndReason_END_REASON_WAIT_TIMEOUT:
		if a.req.Wait > MaxWait {
			s.again(a, false, 0, now, out)
			return
		}
		s.fail(a, e, out)
	case lockv1.EndReason_END_REASON_REJECTED:
		if e.Failure.GetDetail().GetReason() == reason.SessionEnded {
			// A shard remembers that the session was closed or revoked, although the
			// news of it did not come: it can't go on there, nor is it to elsewhere.
			s.end(Loss{Reason: LostSession}, e.Failure, out)
			return
		}
		shed := e.Failure.GetDetail().GetReason() == reason.Overloaded
		if d, ok := s.retryAfter(e.Failure, a.tries); ok && (!shed || a.req.Wait > 0) {
			out.Results = append(out.Results, Result{ID: a.id, Kind: ResultRetrying, Failure: e.Failure})
			s.again(a, unknown(e.Failure), d, now, out)
			if shed {
				s.due.set(a, 0)
				s.retries.push(a, e.Failure, max(d, s.soon(s.retries.failures)), now)
			}
			return
		}
		s.fail(a, e, out)
	default:
		s.again(a, e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED && !mutantEndedOnItsWay, s.soon(a.tries), now, out)
	}
}

// livesElsewhere: the end of a registration, which is told before that of what it had, was
// not that of this hold's. An earlier asking went there, and the hold has moved since.
func (s *Session) livesElsewhere(a *acquire) bool {
	r := s.shards[a.reg.Shard]
	return a.token != 0 && (a.reg.Number == 0 || r != nil && r.number == a.reg.Number)
}

// fail tells the caller that it is not granted. What another asking under the same seq
// may come to is cancelled: it may act in a shard that has not heard of this end.
func (s *Session) fail(a *acquire, e *lockv1.EndedEvent, out *Output) {
	out.Results = append(out.Results, Result{ID: a.id, Kind: ResultFailed, Reason: e.Reason, Holders: e.Holders, Failure: e.Failure})
	if a.doubt || unknown(e.Failure) {
		s.abandon(a, out)
		return
	}
	s.forget(a)
}

// unknown: what was rejected is a repetition by the gateway; its first sending
// may have been applied.
func unknown(f *lockv1.Failure) bool { return codes.Code(f.GetCode()) == codes.Unavailable }

func (s *Session) cancelled(c *lockv1.CancelledEvent, now Time) {
	a := s.bySeq[c.Seq]
	if a == nil || a.phase != phaseCancelling {
		return
	}
	if c.Failure != nil {
		if d, ok := s.retryAfter(c.Failure, a.tries); ok {
			a.tries++
			s.due.set(a, now+d)
			return
		}
	}
	s.forget(a)
}

func (s *Session) released(r *lockv1.ReleasedEvent, now Time, out *Output) {
	a := s.bySeq[r.Seq]
	if a == nil || a.phase != phaseReleasing {
		return
	}
	f := r.Failure
	if f != nil {
		if d, ok := s.retryAfter(f, a.tries); ok {
			a.tries++
			a.resent = true
			s.due.set(a, now+d)
			return
		}
		if a.resent {
			f = nil // its first sending may have done it, and it was protected until then
		}
	}
	if a.id != 0 {
		out.Results = append(out.Results, Result{ID: a.id, Kind: ResultReleased, Token: a.token, Failure: f})
	}
	s.forget(a)
}
