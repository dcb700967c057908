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

// shard returns the record of a shard, creating an empty one if needed.
func (s *Session) shard(id uint32) *registration {
	r := s.shards[id]
	if r == nil {
		r = &registration{}
		s.shards[id] = r
		i, _ := slices.BinarySearch(s.shardOrder, id)
		s.shardOrder = slices.Insert(s.shardOrder, i, id)
	}
	return r
}

// registrationOf returns the live registration of which a is a member, or nil.
func (s *Session) registrationOf(a *acquire) *registration {
	if r := s.shards[a.reg.Shard]; r != nil && r.number != 0 && r.number == a.reg.Number {
		return r
	}
	return nil
}

// assign sets a.reg and updates the members of both registrations.
func (s *Session) assign(a *acquire, reg Registration) {
	if r := s.registrationOf(a); r != nil {
		last := len(r.members) - 1
		r.members[a.member], r.members[last].member = r.members[last], a.member
		r.members = slices.Delete(r.members, last, last+1)
		r.checksum -= a.seq
	}
	a.reg = reg
	if r := s.registrationOf(a); r != nil {
		a.member, r.members = int32(len(r.members)), append(r.members, a)
		r.checksum += a.seq
		r.used, s.lastShard = true, reg.Shard
	}
}

// sortedMembers returns a copy of the members in seq order.
func (r *registration) sortedMembers() []*acquire {
	return slices.SortedFunc(slices.Values(r.members), func(a, b *acquire) int { return cmp.Compare(a.seq, b.seq) })
}

// at returns what is known of a registration; nil if it is over. A number
// higher than the known one ends the known one: a session has one live
// registration per shard.
func (s *Session) at(shard uint32, number uint64, now Time, out *Output) *registration {
	r := s.shard(shard)
	if number == 0 || number <= r.ended || number < r.number {
		return nil
	}
	if number > r.number {
		if r.number != 0 {
			s.registrationEnded(shard, r.number, Loss{Reason: LostExpired}, mayLiveOn, now, out)
		}
		*r = registration{number: number, ended: r.ended, mayHaveStrays: r.mayHaveStrays, resync: r.resync}
	}
	return r
}

// afterlife says what is known of what a registration had that has ended.
type afterlife uint8

const (
	isGone afterlife = iota
	// mayLiveOn: nobody said how it ended. Holds may be at another shard; waits may
	// have lost their places.
	mayLiveOn
	// livesOn: the shard named others.
	livesOn
)

// registrationEnded: its holds and waits are gone, or where after says.
func (s *Session) registrationEnded(shard uint32, number uint64, why Loss, after afterlife, now Time, out *Output) {
	r := s.at(shard, number, now, out)
	if r == nil {
		return
	}
	if why.Reason == LostRevoked {
		// An operator ended the session, not its presence in one shard: going on
		// elsewhere, or anew, would undo that.
		message := "an operator revoked the session"
		if why.By != "" {
			message = fmt.Sprintf("%s revoked the session: %s", why.By, why.Why)
		}
		s.end(why, &lockv1.Failure{Code: int32(codes.Aborted), Message: message,
			Detail: &lockv1.ErrorDetail{Reason: reason.SessionRevoked}}, out)
		return
	}
	reg := Registration{shard, number}
	of := r.sortedMembers()
	// An expiry comes after every lease that the registration gave. What was closed
	// is over at once, and everywhere.
	if why.Reason != LostExpired {
		after = isGone
	}
	strays := func(a *acquire) bool { return after == livesOn || after == mayLiveOn && a.token != 0 }
	for _, a := range of {
		if strays(a) {
			s.stray(a, now, out)
		}
	}
	*r = registration{ended: number}
	out.Ended = append(out.Ended, reg)
	for _, a := range of {
		if !strays(a) && s.bySeq[a.seq] == a {
			s.lostThere(a, why, now, out)
		}
	}
}

// lostHold: one hold ended otherwise than by our own act.
func (s *Session) lostHold(shard uint32, number uint64, h *lockv1.LostHold, now Time, out *Output) {
	if h == nil {
		return
	}
	a := s.bySeq[h.Seq]
	if a == nil && h.Seq == 0 {
		for _, b := range s.inOrder(func(b *acquire) bool { return b.token == h.Token && b.req.Name == h.Name }) {
			a = b
		}
	}
	if a == nil || a.req.Name != h.Name || a.token != 0 && a.token != h.Token {
		return
	}
	if a.phase == phaseReleasing || a.phase == phaseCancelling {
		// Its answer is on the way; a release that came too late says so.
		return
	}
	s.lostThere(a, Loss{lostReason(h.Reason), h.Actor, h.Comment}, now, out)
}

func (s *Session) lastRenewAt() Time { return s.renewSent[s.lastRenew%rememberedRenewals] }

// maxInterval bounds the silence on a stream: gateways drop one that said
// nothing for 30 s, and a long TTL is no reason to notice a dead gateway late.
const maxInterval = 10 * time.Second

// interval is how long a heartbeat may go unanswered nearby.
func (s *Session) interval() time.Duration { return min(s.ttl/3, maxInterval) }

// maxNetworkRTT is the longest acknowledgement latency that is attributed to the network rather than to queueing.
const maxNetworkRTT = time.Second

// beat returns the time between renewals. If one renewal is lost, the next must be acknowledged before the lease
// ends, even at twice the usual latency. Queueing delay does not shorten it: more renewals would lengthen the queue.
func (s *Session) beat() time.Duration {
	return min(s.interval(), max((s.ttl-s.Margin()-2*min(s.rtt, maxNetworkRTT))/2, s.ttl/5))
}

// renew sends a heartbeat; leases count from now (K1).
func (s *Session) renew(now Time, out *Output) {
	s.lastRenew++
	s.renewSent[s.lastRenew%rememberedRenewals] = now
	s.renewAt = now + s.beat() - s.jitter(s.beat()/8)
	op := &lockv1.RenewOp{Number: s.lastRenew, Known: s.renewalList()}
	if len(op.Known) > 0 && slices.EqualFunc(op.Known, s.cur.listed, func(a, b *lockv1.KnownEpoch) bool {
		return a.Shard == b.Shard && a.Registration == b.Registration && a.Epoch == b.Epoch && a.Checksum == b.Checksum
	}) {
		op.Known, op.Unchanged = nil, true
	} else {
		s.cur.listed = op.Known
	}
	s.emit(out, &lockv1.SessionOp{Op: &lockv1.SessionOp_Renew{Renew: op}})
}

// renewalList returns the registrations that need a lease. Without any it returns the
// one used last, so that an idle session still detects a revocation or an isolated gateway.
func (s *Session) renewalList() (list []*lockv1.KnownEpoch) {
	add := func(id uint32, r *registration) {
		r.listed = true
		list = append(list, &lockv1.KnownEpoch{Shard: id, Registration: r.number, Epoch: r.known, Checksum: r.checksum})
	}
	s.pruneStrays()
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

// renewBy advances the next renewal to at, but keeps renewals a tenth of a TTL apart.
func (s *Session) renewBy(at Time) { s.renewAt = min(s.renewAt, max(at, s.lastRenewAt()+s.ttl/10)) }

// watchLate starts timers for the holds of registrations whose renewals are late,
// and recomputes s.lateAt.
func (s *Session) watchLate(now Time, out *Output) {
	s.lateAt = 0
	for _, id := range s.shardOrder {
		r := s.shards[id]
		if at := earlier(r.lateAt, r.deadline); at != 0 && at <= now {
			if r.lateAt != 0 && r.listed {
				out.Late += len(r.members)
			}
			if r.lateAt = 0; r.deadline <= now {
				r.deadline = 0
				out.Results = slices.Grow(out.Results, len(r.members))
			}
			for _, a := range r.members {
				if a.phase == phaseHeld && a.id != 0 && (!a.req.NoSuspect || r.deadline == 0) {
					s.watch(a)
				}
			}
		}
		s.lateAt = earlier(s.lateAt, earlier(r.lateAt, r.deadline))
	}
}

// renewed takes an acknowledgement: what it covers, and nothing else, has a
// TTL from the sending of that renewal.
func (s *Session) renewed(e *lockv1.RenewedEvent, now Time, out *Output) {
	if !e.Unchanged && !(mutantStaleUnchanged && len(e.Acks) < len(s.cur.covered)) {
		s.cur.covered = e.Acks
	}
	covered := e.Acks
	if e.Unchanged {
		covered = s.cur.covered
	}
	if e.Number == 0 || e.Number > s.lastRenew || s.lastRenew-e.Number >= rememberedRenewals {
		return
	}
	sent := s.renewSent[e.Number%rememberedRenewals]
	if mutantLeaseFromAck {
		sent = now
	}
	if e.Number > s.cur.acked {
		// Its number says which sending is answered, also on a later stream.
		s.cur.acked, s.cur.renewed, s.flaps = e.Number, true, 0
		took := now - s.renewSent[e.Number%rememberedRenewals]
		s.rtt, s.way = min(max(took, s.rtt-s.rtt/4), s.ttl), min(s.way, took)
	}
	if !s.acked || sent > s.ackedAt {
		s.acked, s.ackedAt = true, sent
	}
	if mutantCreditBySilence {
		for _, id := range s.shardOrder {
			if r := s.shards[id]; r.number != 0 {
				s.credit(id, r, sent, now, out)
			}
		}
	}
	for _, c := range covered {
		r := s.at(c.Shard, c.Registration, now, out)
		if r == nil {
			continue
		}
		for _, ev := range c.Events {
			if ev.Epoch > r.known {
				s.lostHold(c.Shard, c.Registration, ev.GetLost(), now, out)
			}
		}
		dropped := c.EventsDropped && c.Epoch > r.known
		if !dropped {
			r.known = max(r.known, c.Epoch)
		}
		if !dropped && len(r.owed) == 0 {
			s.credit(c.Shard, r, sent, now, out)
			if r.diverged(c.ChecksumDiff, e.Number, now) {
				s.suspectGhost(c.Shard, now)
			}
			continue
		}
		r.owe(c.Epoch, sent)
		s.inventorySoon(now)
	}
	s.watchLate(now, out)
}

// credit moves the lease of every hold of a registration.
func (s *Session) credit(shard uint32, r *registration, sent Time, now Time, out *Output) {
	if !r.isCov || sent > r.covered {
		r.covered, r.isCov = sent, true
		if r.deadline = sent + s.ttl - s.Margin(); sent+s.ttl/2 > now {
			r.lateAt = sent + s.ttl/2
		}
		s.lateAt = earlier(s.lateAt, earlier(r.lateAt, r.deadline))
		out.Covers = append(out.Covers, Cover{Registration{shard, r.number}, r.deadline})
	}
	for _, a := range slices.Clone(s.backed) {
		if a.reg.Shard == shard {
			s.deliver(a, now, out)
		}
	}
}
