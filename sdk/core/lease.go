package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// renewalLog records the send times of recent renewals. Renewals are numbered from 1, across streams.
type renewalLog struct {
	last    uint64               // number of the newest renewal
	sent    [renewalLogSize]Time // ring buffer indexed by number
	ackedAt Time                 // send time of the newest acknowledged renewal
	acked   bool                 // ackedAt is valid
}

func (l *renewalLog) sentAt(number uint64) Time { return l.sent[number%renewalLogSize] }

func (l *renewalLog) lastSentAt() Time { return l.sentAt(l.last) }

// maxRenewInterval caps the renewal interval of sessions with long TTLs. Gateways close a stream that is idle
// for 30 s, and renewals also detect a dead gateway.
const maxRenewInterval = 10 * time.Second

// baseInterval returns the renewal interval and ack timeout for a low-latency link.
func (c *Config) baseInterval() time.Duration { return min(c.TTL/3, maxRenewInterval) }

// maxNetworkRTT is the longest acknowledgement latency that is attributed to the network rather than to queueing.
const maxNetworkRTT = time.Second

// renewInterval returns the time between renewals. If one renewal is lost, the next must be acknowledged
// before the lease ends, even at twice the usual latency. Latency above maxNetworkRTT does not shorten the
// interval further: it indicates overload, which more renewals would worsen.
func (s *Session) renewInterval() time.Duration {
	return min(s.cfg.baseInterval(), max((s.cfg.TTL-s.Margin()-2*min(s.conn.ackLatency, maxNetworkRTT))/2, s.cfg.TTL/5))
}

// nextRenewal returns the time of the renewal after one sent now, at most renewInterval later. It returns to the
// session's phase, so that a mass reconnect does not leave the renewals of all clients synchronized.
func (s *Session) nextRenewal(now Time) Time {
	interval := s.renewInterval()
	if interval < s.cfg.baseInterval() { // the interval varies with the latency
		return now + interval - s.cfg.jitter(interval/8)
	}
	interval -= interval / 16 // the same mean as above
	wait := interval - (now+time.Duration(s.cfg.RenewPhase%uint64(interval)))%interval
	if wait < interval/3 {
		wait = (wait + interval) / 2 // reach the following instant in two steps
	}
	return now + wait
}

// renew sends a renewal and records its send time, from which the leases will be measured (invariant K1).
func (s *Session) renew(now Time, out *Output) {
	s.renewals.last++
	s.renewals.sent[s.renewals.last%renewalLogSize] = now
	s.renewAt = s.nextRenewal(now)
	op := &lockv1.RenewOp{Number: s.renewals.last, Known: s.renewalList()}
	if len(op.Known) > 0 && slices.EqualFunc(op.Known, s.conn.cur.listed, func(a, b *lockv1.KnownEpoch) bool {
		return a.Shard == b.Shard && a.Registration == b.Registration && a.Epoch == b.Epoch && a.Checksum == b.Checksum
	}) {
		op.Known, op.Unchanged = nil, true
	} else {
		s.conn.cur.listed = op.Known
	}
	out.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Renew{Renew: op}})
}

// renewalList returns the registrations that need a lease. If there are none, it returns the most recently
// used registration, so that an idle session still detects a revocation or a gateway that is cut off from the
// cluster.
func (s *Session) renewalList() (list []*lockv1.KnownEpoch) {
	add := func(id uint32, r *registration) {
		r.listed = true
		list = append(list, &lockv1.KnownEpoch{
			Shard: id, Registration: r.number, Epoch: r.knownEpoch, Checksum: r.checksum,
		})
	}
	s.pruneDetached()
	for _, id := range s.shardOrder {
		r := s.shards[id]
		r.listed = false
		if r.used || r.needsInventory() || slices.ContainsFunc(r.members, func(a *acquire) bool { return a.id != 0 }) {
			add(id, r)
		}
		r.used = false
	}
	if r := s.shards[s.lastShard]; len(list) == 0 && r != nil && r.number != 0 && len(r.members) == 0 {
		add(s.lastShard, r)
	}
	return list
}

// renewBy brings the next renewal forward to the given time, but keeps renewals a tenth of a TTL apart.
func (s *Session) renewBy(at Time) {
	s.renewAt = min(s.renewAt, max(at, s.renewals.lastSentAt()+s.cfg.TTL/10))
}

// checkLateRenewals starts timers for the holds of registrations whose renewals are late,
// and recomputes s.lateAt.
func (s *Session) checkLateRenewals(now Time, out *Output) {
	s.lateAt = 0
	for _, id := range s.shardOrder {
		r := s.shards[id]
		if at := earlier(r.lateAt, r.deadline); at != 0 && at <= now {
			if r.lateAt != 0 && r.listed {
				out.Late += len(r.members)
				// The gateway acknowledged only other shards, so no ack timeout is running. If it has failed since, the
				// regular renewal would detect that too late.
				if s.renewals.ackedAt > r.renewedAt && now >= s.conn.congestedUntil {
					s.renewBy(now)
				}
			}
			if r.lateAt = 0; r.deadline <= now {
				r.deadline = 0
				out.Results = slices.Grow(out.Results, len(r.members))
			}
			for _, a := range r.members {
				if a.phase == phaseHeld && a.id != 0 && (!a.req.NoSuspect || r.deadline == 0) {
					s.scheduleHoldTimer(a)
				}
			}
		}
		s.lateAt = earlier(s.lateAt, earlier(r.lateAt, r.deadline))
	}
}

// handleRenewed extends the leases of the acknowledged registrations, and no others, to one TTL after the
// renewal's send time.
func (s *Session) handleRenewed(e *lockv1.RenewedEvent, now Time, out *Output) {
	if e.Stale {
		s.renewAt = min(s.renewAt, now)
		return
	}
	if !e.Unchanged {
		s.conn.cur.acks = e.Acks
	}
	acks := e.Acks
	if e.Unchanged {
		acks = s.conn.cur.acks
	}
	if e.Number == 0 || e.Number > s.renewals.last || s.renewals.last-e.Number >= renewalLogSize {
		return
	}
	sent := s.renewals.sentAt(e.Number)
	s.conn.recordAck(e, now)
	if !s.renewals.acked || sent > s.renewals.ackedAt {
		s.renewals.acked, s.renewals.ackedAt = true, sent
	}
	for _, c := range acks {
		s.noteRestored(c, e.Number, now, out)
		r := s.observeRegistration(c.Shard, c.Registration, now, out)
		if r == nil {
			continue
		}
		for _, ev := range c.Events {
			if ev.Epoch > r.knownEpoch {
				s.handleLostHold(c.Shard, c.Registration, ev.GetLost(), now, out)
			}
		}
		dropped := c.EventsDropped && c.Epoch > r.knownEpoch
		if !dropped {
			r.knownEpoch = max(r.knownEpoch, c.Epoch)
		}
		if !dropped && len(r.deferredAcks) == 0 {
			s.extendLease(c.Shard, r, sent, now, out)
			if r.diverged(c.ChecksumDiff, e.Number, now) {
				s.suspectOrphan(c.Shard, now)
			}
			continue
		}
		r.deferAck(c.Epoch, sent)
		if dropped && c.Inventory != nil {
			s.reconcile(c.Inventory, r, sent, true, now, out)
		} else {
			s.scheduleInventory(now)
		}
	}
	s.checkLateRenewals(now, out)
}

// extendLease applies the ack of a renewal sent at the given time to all holds of r, and delivers the grants
// that were waiting for it.
func (s *Session) extendLease(shard uint32, r *registration, sent Time, now Time, out *Output) {
	if !r.renewed || sent > r.renewedAt {
		r.renewedAt, r.renewed = sent, true
		if r.deadline = sent + s.cfg.TTL - s.Margin(); sent+s.cfg.TTL/2 > now {
			r.lateAt = sent + s.cfg.TTL/2
		}
		s.lateAt = earlier(s.lateAt, earlier(r.lateAt, r.deadline))
		out.Extensions = append(out.Extensions, LeaseExtension{Registration{shard, r.number}, r.deadline})
	}
	for _, a := range slices.Clone(s.undelivered) {
		if a.reg.Shard == shard {
			s.deliver(a, now, out)
		}
	}
}
