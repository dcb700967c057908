package core

import (
	"math"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// Frame handles a response frame. Frames of any stream but the current one are ignored.
func (s *Session) Frame(now Time, id StreamID, f *lockv1.SessionResponse, out *Output) {
	s.tick(now, out)
	if s.closed || s.conn.cur == nil || s.conn.cur.id != id {
		s.finish(out)
		return
	}
	if len(f.Events) == 0 || slices.ContainsFunc(f.Events, s.showsProgress) {
		if s.conn.cur.ready && s.conn.needsFailover(now) { // the stream recovered; renew before leases run out
			s.renewBy(now)
		}
		s.conn.recordReceive(now)
	}
	for _, e := range f.Events {
		if s.closed || s.conn.cur == nil || s.conn.cur.id != id {
			break
		}
		s.handleEvent(e, now, out)
	}
	s.tick(now, out)
	s.finish(out)
}

// showsProgress reports whether e is a reason to wait longer for an ack before a failover. That takes a response: other
// events also arrive if only the direction towards the gateway has failed.
func (s *Session) showsProgress(e *lockv1.SessionEvent) bool {
	awaitsResponse := func(seq uint64) bool { return s.bySeq[seq] != nil && s.bySeq[seq].phase == phaseSent }
	switch e := e.GetEvent().(type) {
	case *lockv1.SessionEvent_Granted:
		return awaitsResponse(e.Granted.Seq)
	case *lockv1.SessionEvent_Ended:
		return awaitsResponse(e.Ended.Seq)
	case *lockv1.SessionEvent_Waiting:
		return awaitsResponse(e.Waiting.Seq)
	case *lockv1.SessionEvent_Inventory:
		r := s.shards[e.Inventory.Shard]
		return r != nil && r.inventoryPending
	case *lockv1.SessionEvent_Renewed: // a gateway repeats the last renewal at the destination of a migration
		return e.Renewed.Stale || e.Renewed.Number > s.conn.cur.acked
	case *lockv1.SessionEvent_Unreachable:
		return e.Unreachable.Number > s.conn.cur.acked
	case *lockv1.SessionEvent_Lost, *lockv1.SessionEvent_RegistrationEnded, *lockv1.SessionEvent_SessionToken:
		return false
	case *lockv1.SessionEvent_Fast:
		// A gateway that is cut off from the nodes still responds, with failures or with results from Redis. Shedding
		// does count, because the ack of an overloaded gateway arrives sooner than that of a resumed stream.
		f := e.Fast
		return f.Failure == nil && !f.External || codes.Code(f.Failure.GetCode()) == codes.ResourceExhausted
	}
	return true
}

func (s *Session) handleEvent(e *lockv1.SessionEvent, now Time, out *Output) {
	switch e := e.GetEvent().(type) {
	case *lockv1.SessionEvent_Opened:
		if s.id != "" || e.Opened.SessionId == "" {
			return
		}
		s.id = e.Opened.SessionId
		s.handleEstablished(e.Opened.TtlMs, now)
		s.conn.cur.ready = true
		s.sendIncomplete(now, out)
	case *lockv1.SessionEvent_SessionToken:
		if s.id != "" && e.SessionToken.SessionId != "" {
			s.id = e.SessionToken.SessionId
		}
	case *lockv1.SessionEvent_Resumed:
		s.handleEstablished(e.Resumed.TtlMs, now)
	case *lockv1.SessionEvent_Renewed:
		s.handleRenewed(e.Renewed, now, out)
	case *lockv1.SessionEvent_Granted:
		s.handleGranted(e.Granted, now, out)
	case *lockv1.SessionEvent_Waiting:
		s.handleWaiting(e.Waiting, now, out)
	case *lockv1.SessionEvent_Ended:
		s.handleEnded(e.Ended, now, out)
	case *lockv1.SessionEvent_Cancelled:
		s.handleCancelled(e.Cancelled, now)
	case *lockv1.SessionEvent_Released:
		s.handleReleased(e.Released, now, out)
	case *lockv1.SessionEvent_Lost:
		if r := s.observeRegistration(e.Lost.Shard, e.Lost.Registration, now, out); r != nil {
			s.handleLostHold(e.Lost.Shard, e.Lost.Registration, e.Lost.Hold, now, out)
			if r.knownEpoch != 0 && e.Lost.Epoch == r.knownEpoch+1 {
				r.knownEpoch++ // only without a gap; otherwise the next renewal ack carries the missing events
			}
		}
	case *lockv1.SessionEvent_RegistrationEnded:
		r := e.RegistrationEnded
		fate := fateLost
		if len(r.MovedToShards) > 0 {
			fate = fateMigrated
		}
		s.endRegistration(r.Shard, r.Registration, Loss{lostReason(r.Reason), r.Actor, r.Comment}, fate, now, out)
		s.searchShards(r.MovedToShards)
	case *lockv1.SessionEvent_Inventory:
		s.handleInventory(e.Inventory, now, out)
	case *lockv1.SessionEvent_Closed:
		if s.closing {
			s.end(Loss{Reason: LostSession}, e.Closed.Failure, out)
		}
	case *lockv1.SessionEvent_GoAway:
		s.conn.cur.leaveAt = max(now, 1)
	case *lockv1.SessionEvent_Unreachable:
		s.conn.shardsUnreachable(e.Unreachable, now)
	case *lockv1.SessionEvent_Failed:
		s.handleStreamEnd(e.Failed.Failure, now, out)
	}
}

// handleEstablished records that the gateway opened or resumed the session, and adopts its TTL.
func (s *Session) handleEstablished(ttlMS uint64, now Time) {
	if ttl := time.Duration(ttlMS) * time.Millisecond; ttl > 0 && ttl <= time.Hour {
		s.cfg.TTL = ttl
		// Desynchronize the renewals of sessions that connect at the same time.
		s.renewAt = min(s.renewAt, now+s.renewInterval()-s.cfg.jitter(s.renewInterval()))
	}
	s.conn.cur.established, s.conn.failedDials = true, 0
	s.conn.rejectedBy, s.conn.rejection, s.conn.deniedAt, s.conn.opened = nil, nil, 0, true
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

// handleGranted records a grant and delivers it if enough of its lease remains.
func (s *Session) handleGranted(g *lockv1.GrantedEvent, now Time, out *Output) {
	a := s.bySeq[g.Seq]
	if a == nil {
		if g.Seq == 0 || g.Seq >= s.nextSeq {
			return
		}
		// The acquire has ended locally, so this hold may be an orphan.
		s.suspectOrphan(g.Shard, now)
		return
	}
	switch a.phase {
	case phaseSent, phaseWaiting:
	case phaseUndelivered, phaseHeld:
		if g.Token == a.token {
			a.ownLease = max(a.ownLease, a.firstSent+leaseDuration(g.LeaseMs))
			s.deliverIfFresh(a, now, out)
		} else {
			s.suspectOrphan(g.Shard, now)
		}
		return
	default:
		return // a release or cancel is pending
	}
	if s.observeRegistration(g.Shard, g.Registration, now, out) == nil {
		if s.bySeq[g.Seq] == a && (a.phase == phaseSent || a.phase == phaseWaiting) {
			// The granting registration has ended. Retry, and cancel the old seq in case the hold has
			// migrated. The next renewal lists the shard in case a recovery has restored the registration.
			s.retryWithNewSeq(a, true, s.retryDelay(a.tries), now, out)
			s.shards[g.Shard].used = true
		}
		return
	}
	if s.bySeq[g.Seq] != a || a.phase != phaseSent && a.phase != phaseWaiting {
		return // observeRegistration ended the previous registration, which restarted this acquire
	}
	if g.Epoch < s.shards[g.Shard].inventoryEpoch { // K11
		s.sendAcquire(a, now, out)
		return
	}
	s.retries.admitted(s, a, now, out)
	s.setRegistration(a, Registration{g.Shard, g.Registration})
	a.token, a.epoch = g.Token, g.Epoch
	a.ownLease, a.observedAt = a.firstSent+leaseDuration(g.LeaseMs), now
	a.phase = phaseUndelivered
	s.undelivered = append(s.undelivered, a)
	s.timers.set(a, now+s.cfg.TTL)
	s.deliverIfFresh(a, now, out)
	if a.phase == phaseUndelivered {
		s.renewBy(now)
	} else if !s.shards[g.Shard].listed {
		s.renewBy(s.leaseEnd(a) - s.cfg.TTL*2/3) // no renewal in flight extends this lease
	}
}

func leaseDuration(ms uint64) time.Duration {
	return time.Duration(min(ms, 3_600_000)) * time.Millisecond
}

// deliverIfFresh delivers a grant that has at least TTL/3 of lease left; other grants wait for the next
// renewal ack. Otherwise the application could lose the hold almost immediately. This matters when a long
// wait has migrated: the new shard has acknowledged no renewal yet, so the lease counts from when the acquire
// was sent.
func (s *Session) deliverIfFresh(a *acquire, now Time, out *Output) {
	if s.leaseEnd(a)-now >= s.cfg.TTL/3 {
		s.deliver(a, now, out)
	}
}

// deliver reports a grant to the application, unless one of the following applies:
//   - The hold is migrating and its shard is unknown.
//   - Its deadline has passed.
//   - The session missed epoch events that may have ended the hold, and no inventory has confirmed it.
func (s *Session) deliver(a *acquire, now Time, out *Output) {
	if a.phase != phaseUndelivered || a.isDetached() || !a.listed && s.shards[a.reg.Shard].deferredEpoch() > a.epoch ||
		now >= s.deadline(a) {
		return
	}
	s.removeUndelivered(a)
	a.phase, a.suspect, a.tries, a.deliveredAt = phaseHeld, false, 0, now
	s.advanceFirstIncomplete()
	if a.req.MaxHold > 0 {
		a.maxHoldAt = now + min(a.req.MaxHold, math.MaxInt64-now)
	}
	out.Results = append(out.Results, Result{ID: a.id, Owner: a.req.Owner, Kind: ResultGranted, Seq: a.seq,
		Token: a.token, Registration: a.reg, Deadline: a.ownLease - s.Margin(), MaxHoldAt: a.maxHoldAt})
	s.scheduleHoldTimer(a)
}

func (s *Session) handleWaiting(w *lockv1.WaitingEvent, now Time, out *Output) {
	a := s.bySeq[w.Seq]
	if a == nil && w.Seq != 0 && w.Seq < s.nextSeq {
		s.suspectOrphan(w.Shard, now)
	}
	if a == nil || a.phase != phaseSent && a.phase != phaseWaiting {
		return
	}
	if s.observeRegistration(w.Shard, w.Registration, now, out) == nil || s.bySeq[w.Seq] != a {
		return
	}
	s.retries.admitted(s, a, now, out)
	a.phase, a.tries = phaseWaiting, 0
	s.attachWait(a, Registration{w.Shard, w.Registration})
	if a.observedAt == 0 {
		a.observedAt = now
	}
	out.Results = append(out.Results, Result{
		ID: a.id, Owner: a.req.Owner, Kind: ResultQueued, Seq: a.seq, Position: w.Position, Holders: w.Holders,
	})
}

// handleEnded handles the server's final failure of a seq by retrying the acquire or reporting the failure.
func (s *Session) handleEnded(e *lockv1.EndedEvent, now Time, out *Output) {
	a := s.bySeq[e.Seq]
	if a == nil {
		return
	}
	switch a.phase {
	case phaseSent, phaseWaiting, phaseUndelivered:
	case phaseHeld, phaseReleasing, phaseLost, phaseCancelling:
		switch {
		case e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED && s.survivesRegistrationEnd(a):
			s.suspectOrphan(a.reg.Shard, now)
		case e.Reason == lockv1.EndReason_END_REASON_HOLD_ENDED ||
			e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED:
			s.handleServerLoss(a, Loss{Reason: LostExpired}, now, out)
		}
		return
	default:
		return
	}
	if a.phase == phaseUndelivered && e.Reason == lockv1.EndReason_END_REASON_REJECTED {
		return // a duplicate was rejected; the original was granted
	}
	switch e.Reason {
	case lockv1.EndReason_END_REASON_BUSY:
		s.fail(a, e, out)
	case lockv1.EndReason_END_REASON_WAIT_TIMEOUT:
		if a.req.Wait > MaxWait {
			s.retryWithNewSeq(a, false, 0, now, out)
			return
		}
		s.fail(a, e, out)
	case lockv1.EndReason_END_REASON_REJECTED:
		if e.Failure.GetDetail().GetReason() == reason.SessionEnded {
			// The session was closed or revoked and the notification was lost. End the session, so that it
			// does not continue on other shards.
			s.end(Loss{Reason: LostSession}, e.Failure, out)
			return
		}
		if e.Failure.GetDetail().GetReason() == reason.StaleRequest { // the shard has evicted results up to this seq
			s.retryWithNewSeq(a, false, s.retryDelay(a.tries), now, out)
			return
		}
		shed := e.Failure.GetDetail().GetReason() == reason.Overloaded
		// A try-lock waits out one retry delay of a quota, which also paces a caller that loops.
		final := a.req.Wait == 0 && (shed || isOverQuota(e.Failure) && a.tries > 0)
		if d, ok := s.retryAfter(e.Failure, a.tries); ok && !final {
			out.Results = append(out.Results, Result{
				ID: a.id, Owner: a.req.Owner, Kind: ResultRetrying, Failure: e.Failure,
			})
			s.retryWithNewSeq(a, isAmbiguous(e.Failure), d, now, out)
			if shed {
				s.timers.set(a, 0)
				s.retries.push(s, a, e.Failure, max(d, s.retryDelay(s.retries.failures)), now)
			}
			return
		}
		s.fail(a, e, out)
	default:
		s.retryWithNewSeq(a, e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED, s.retryDelay(a.tries), now,
			out)
	}
}

// survivesRegistrationEnd reports whether the acquire is a hold that an EndedEvent with REGISTRATION_ENDED
// does not end: one that is detached or in a live registration. If the hold's own registration had ended, a
// RegistrationEndedEvent would have arrived first. So the event refers to a duplicate that was sent to the
// source of a migration.
func (s *Session) survivesRegistrationEnd(a *acquire) bool {
	r := s.shards[a.reg.Shard]
	return a.token != 0 && (a.reg.Number == 0 || r != nil && r.number == a.reg.Number)
}

// fail reports ResultFailed. An ambiguous acquire is also cancelled, because a duplicate may be applied by a
// shard that has not cached this result.
func (s *Session) fail(a *acquire, e *lockv1.EndedEvent, out *Output) {
	out.Results = append(out.Results, Result{
		ID: a.id, Owner: a.req.Owner, Kind: ResultFailed, Reason: e.Reason, Holders: e.Holders, Failure: e.Failure,
	})
	if a.ambiguous || isAmbiguous(e.Failure) {
		s.abandon(a, out)
		return
	}
	s.remove(a)
}

// isAmbiguous reports whether a failed request may have been applied nevertheless. A gateway returns
// UNAVAILABLE when it has resent a request and the resend was rejected, since the first copy may have
// succeeded.
func isAmbiguous(f *lockv1.Failure) bool { return codes.Code(f.GetCode()) == codes.Unavailable }

// isOverQuota reports whether f is a definite rejection by a quota, or for the client's share of a server's memory.
func isOverQuota(f *lockv1.Failure) bool {
	return (reason.Of(f) == reason.QuotaExceeded || reason.Of(f) == reason.MemoryLow) && !isAmbiguous(f)
}

func (s *Session) handleCancelled(c *lockv1.CancelledEvent, now Time) {
	a := s.bySeq[c.Seq]
	if a == nil || a.phase != phaseCancelling {
		return
	}
	if c.Failure != nil {
		if d, ok := s.retryAfter(c.Failure, a.tries); ok {
			a.tries++
			s.timers.set(a, now+d)
			return
		}
	}
	s.remove(a)
}

func (s *Session) handleReleased(r *lockv1.ReleasedEvent, now Time, out *Output) {
	a := s.bySeq[r.Seq]
	if a == nil || a.phase != phaseReleasing && (a.phase != phaseCancelling || !a.lost) { // see sendCancel
		return
	}
	f := r.Failure
	if f != nil {
		if d, ok := s.retryAfter(f, a.tries); ok {
			a.tries++
			a.releaseResent = true
			s.timers.set(a, now+d)
			return
		}
		if a.releaseResent {
			f = nil // an earlier attempt may have released the hold
		}
	}
	if a.id != 0 {
		out.Results = append(out.Results, Result{
			ID: a.id, Owner: a.req.Owner, Kind: ResultReleased, Token: a.token, Failure: f,
		})
	}
	s.remove(a)
}
