package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// Connected reports that a dial succeeded. The session switches to the new stream or drops it.
func (s *Session) Connected(now Time, id StreamID, out *Output) {
	s.tick(now, out)
	if s.conn.connected(id, now, out) {
		out.Ops = out.Ops[:0] // these were for the previous stream
		s.openOrResume(now, out)
	}
	s.finish(out)
}

// openOrResume opens or resumes the session on a new stream. A resume also resends incomplete operations.
func (s *Session) openOrResume(now Time, out *Output) {
	c := s.conn.cur
	c.startedAt, c.acked = now, s.renewals.last
	if s.id == "" {
		s.streamGen = 1
		ttl := uint64(s.cfg.TTL / time.Millisecond)
		out.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: s.cfg.Client, TtlMs: &ttl}}})
		s.renew(now, out)
		return // send no acquires before OpenedEvent: without the session token, the session could not be resumed
	}
	s.streamGen++
	for _, r := range s.shards {
		// List even a registration that has only lost holds in the next renewal. If the shard reports that it has
		// ended, those holds need not be cancelled one by one.
		r.used = r.used || len(r.members) > 0
	}
	out.send(&lockv1.SessionOp{
		Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: s.id, StreamGen: s.streamGen}},
	})
	s.renew(now, out)
	c.ready = true
	if c.closing = s.closing; c.closing {
		out.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
		return
	}
	for _, id := range s.shardOrder {
		r := s.shards[id]
		r.resync, r.inventoryPending, r.parts = r.resync || r.inventoryPending, false, nil
		if r.needsInventory() {
			s.scheduleInventory(now)
		}
	}
	s.sendIncomplete(now, out)
}

// sendIncomplete sends every acquire, release and cancel that has no final response, in seq order.
func (s *Session) sendIncomplete(now Time, out *Output) {
	s.cancels.batch = nil
	for _, a := range s.sortedAcquires(func(a *acquire) bool { return a.phase != phaseHeld && a.phase != phaseLost }) {
		switch a.phase {
		case phaseUnsent, phaseSent, phaseWaiting:
			s.sendAcquire(a, now, out)
		case phaseReleasing:
			s.timers.set(a, 0)
			a.releaseResent = true
			s.sendRelease(a, out)
		case phaseCancelling:
			s.cancels.resend(s, a, now, out)
		}
	}
}

// HeaderReceived reports that a stream's response header arrived.
func (s *Session) HeaderReceived(now Time, id StreamID, out *Output) {
	s.tick(now, out)
	if s.conn.cur != nil && s.conn.cur.id == id {
		s.conn.recordReceive(now)
	}
	s.finish(out)
}

// Broken reports that a stream ended or a dial failed. f is the error, or nil for a clean end.
func (s *Session) Broken(now Time, id StreamID, f *lockv1.Failure, out *Output) {
	s.tick(now, out)
	switch {
	case s.closed:
	case s.conn.dialing != nil && s.conn.dialing.id == id:
		if s.conn.dialing.rebalance {
			s.conn.dialing = nil
		} else if s.conn.recordFailure(s.conn.dialing.endpoint, f, s.id != "", now) {
			s.end(Loss{Reason: LostSession}, f, out)
		} else {
			s.conn.dialFailed(now)
		}
	case s.conn.cur != nil && s.conn.cur.id == id:
		s.handleStreamEnd(f, now, out)
	}
	s.tick(now, out)
	s.finish(out)
}

// handleStreamEnd drops the current stream, then schedules a reconnect or ends the session.
func (s *Session) handleStreamEnd(f *lockv1.Failure, now Time, out *Output) {
	c := s.conn.cur
	out.Drop = append(out.Drop, c.id)
	out.Ops = out.Ops[:0]
	s.conn.cur, s.conn.rejection = nil, nil
	if s.closing && f == nil && c.established {
		// The gateway ended the stream cleanly after Close.
		s.end(Loss{Reason: LostSession}, nil, out)
		return
	}
	if s.conn.recordFailure(c.endpoint, f, s.id != "", now) {
		s.end(Loss{Reason: LostSession}, f, out)
		return
	}
	s.conn.scheduleReconnect(c, s.idle(), s.renewAt, now)
	if d, ok := s.retryAfter(f, 0); ok && isOverQuota(f) {
		s.conn.rejected(c, f, now+d)
	} else if ok && reason.Of(f) == reason.Overloaded { // the gateway has added the jitter
		s.conn.rejected(c, f, now+retryHint(f))
	}
}

// Rejection returns the failure with which a quota or an overloaded gateway keeps the session from opening, or nil.
func (s *Session) Rejection() *lockv1.Failure { return s.conn.rejection }

// Denial returns the failure with which a gateway has denied the session since it last had a healthy stream, or nil.
func (s *Session) Denial() *lockv1.Failure {
	if s.conn.deniedAt == 0 {
		return nil
	}
	return s.conn.denial
}

// idle reports whether the session only has holds, and the last renewal extended them all.
func (s *Session) idle() bool {
	for _, a := range s.bySeq {
		if a.phase != phaseHeld || s.leaseEnd(a) < s.renewals.lastSentAt()+s.cfg.TTL {
			return false
		}
	}
	return !s.closing
}
