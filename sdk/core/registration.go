package core

import (
	"cmp"
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// registration is the session's view of its record in one shard.
type registration struct {
	number     uint64
	maxEnded   uint64 // highest registration number known to have ended
	knownAfter uint64 // number of the last renewal that was sent before number and maxEnded were known
	knownEpoch uint64 // newest epoch applied (invariant K6); 0: none
	renewedAt  Time   // send time of the newest renewal whose ack was applied
	renewed    bool
	// Without a further ack, renewals count as late at lateAt, and the lease runs out at the deadline. Each
	// field is reset to 0 once its time has passed. Holds get individual timers only from lateAt on or, with
	// Request.NoSuspect, from the deadline on.
	lateAt, deadline Time

	members  []*acquire // holds and waits, in no particular order
	checksum uint64     // sum of their seqs
	used     bool       // a hold or wait was added since the last renewal
	listed   bool       // included in the last renewal
	// mayHaveDetached is set if a migrating hold whose shard is unknown may turn up on this shard, which is
	// the migration's source or one of its destinations.
	mayHaveDetached bool

	// diff is the shard's checksum minus the client's, as reported in the ack of the renewal numbered
	// diffNumber. diffSince is the time at which the checksums began to differ.
	diff       int64
	diffNumber uint64
	diffSince  Time

	// Inventories.
	resync           bool // a full inventory is needed, because the shard may have an orphan
	requestedAt      Time // when the pending inventory was first requested
	inventoryPending bool
	parts            *lockv1.InventoryEvent // the parts received so far, merged
	inventoryEpoch   uint64                 // of the newest inventory that was applied (invariant K11)
	// deferredAcks are waiting for an inventory, oldest first.
	deferredAcks []deferredAck
}

// deferredAck is a renewal ack that reports changes that the session has not seen. It extends leases
// only after an inventory of that epoch or a later one shows which holds remain (invariant K6).
type deferredAck struct {
	epoch uint64
	sent  Time // send time of the renewal
}

// maxDeferredAcks bounds a registration's deferred acks. Beyond it, the oldest are merged.
const maxDeferredAcks = 8

// deferredEpoch returns the highest epoch of the deferred acks, or 0 if there are none.
func (r *registration) deferredEpoch() (epoch uint64) {
	for _, o := range r.deferredAcks {
		epoch = max(epoch, o.epoch)
	}
	return epoch
}

func (r *registration) deferAck(epoch uint64, sent Time) {
	if len(r.deferredAcks) == maxDeferredAcks { // merge the oldest two; the result needs the later epoch
		r.deferredAcks[1].epoch = max(r.deferredAcks[0].epoch, r.deferredAcks[1].epoch)
		r.deferredAcks[1].sent = max(r.deferredAcks[0].sent, r.deferredAcks[1].sent)
		r.deferredAcks = r.deferredAcks[1:]
	}
	r.deferredAcks = append(r.deferredAcks, deferredAck{epoch, sent})
}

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

// registrationOf returns the live registration that the acquire belongs to, or nil. The number does not suffice: an
// acquire can outlive its registration, which a recovery can restore.
func (s *Session) registrationOf(a *acquire) *registration {
	if r := s.shards[a.reg.Shard]; r != nil && int(a.memberIndex) < len(r.members) && r.members[a.memberIndex] == a {
		return r
	}
	return nil
}

// setRegistration moves an acquire from its current registration, if any, to reg.
func (s *Session) setRegistration(a *acquire, reg Registration) {
	if r := s.registrationOf(a); r != nil {
		last := len(r.members) - 1
		r.members[a.memberIndex], r.members[last].memberIndex = r.members[last], a.memberIndex
		r.members = slices.Delete(r.members, last, last+1)
		r.checksum -= a.seq
	}
	a.reg = reg
	if r := s.shards[reg.Shard]; r != nil && r.number != 0 && r.number == reg.Number {
		a.memberIndex, r.members = int32(len(r.members)), append(r.members, a)
		r.checksum += a.seq
		r.used, s.lastShard = true, reg.Shard
	}
}

// sortedMembers returns a copy of the members in seq order.
func (r *registration) sortedMembers() []*acquire {
	return slices.SortedFunc(slices.Values(r.members), func(a, b *acquire) int { return cmp.Compare(a.seq, b.seq) })
}

// observeRegistration returns the record of a registration named in an event, or nil if it has ended. A
// session has one live registration per shard, so a higher number ends the previous one.
func (s *Session) observeRegistration(shard uint32, number uint64, now Time, out *Output) *registration {
	s.conn.shardResponded(shard, now)
	r := s.shard(shard)
	if number == 0 || number <= r.maxEnded || number < r.number {
		return nil
	}
	if number > r.number {
		if r.number != 0 {
			s.endRegistration(shard, r.number, Loss{Reason: LostExpired}, fateUnknown, now, out)
		}
		*r = registration{number: number, maxEnded: r.maxEnded, knownAfter: s.renewals.last,
			mayHaveDetached: r.mayHaveDetached, resync: r.resync}
	}
	return r
}

// noteRestored handles the ack of a renewal that was sent after its registration was known to have ended or been
// superseded. Acks are linearizable, so the shard has been recovered from a replica that missed that change. It puts
// new holds and waits into that registration, which the session must therefore accept again.
func (s *Session) noteRestored(c *lockv1.RenewAck, renewal uint64, now Time, out *Output) {
	r := s.shard(c.Shard)
	if c.Registration == 0 || renewal <= r.knownAfter || c.Registration > r.maxEnded && c.Registration >= r.number {
		return
	}
	s.endRegistration(c.Shard, r.number, Loss{Reason: LostExpired}, fateUnknown, now, out)
	r.maxEnded = c.Registration - 1
	s.suspectOrphan(c.Shard, now)
}

// holdFate says whether the holds and waits of an ended registration may survive on another shard.
type holdFate uint8

const (
	fateLost holdFate = iota
	// fateUnknown means that the end was inferred from a newer registration. Holds may have migrated; waits
	// may have lost their queue positions.
	fateUnknown
	// fateMigrated means that the shard reported migration destinations.
	fateMigrated
)

// endRegistration ends a registration and, depending on fate, detaches or loses its holds and waits.
func (s *Session) endRegistration(shard uint32, number uint64, loss Loss, fate holdFate, now Time, out *Output) {
	r := s.observeRegistration(shard, number, now, out)
	if r == nil {
		return
	}
	if loss.Reason == LostRevoked {
		// A revocation applies to the whole session, which must not register again on any shard.
		message := "an admin revoked the session"
		if loss.Actor != "" {
			message = fmt.Sprintf("%s revoked the session: %s", loss.Actor, loss.Comment)
		}
		s.end(loss, &lockv1.Failure{Code: int32(codes.Aborted), Message: message,
			Detail: &lockv1.ErrorDetail{Reason: reason.SessionRevoked}}, out)
		return
	}
	reg := Registration{shard, number}
	members := r.sortedMembers()
	// After an expiry, holds that may have migrated keep their leases, because a shard never expires a
	// registration before a lease that it acknowledged has ended. Any other end, such as a close, applies to
	// all shards immediately.
	if loss.Reason != LostExpired {
		fate = fateLost
	}
	// An undelivered grant is retried: the destinations may be those of other locks, and a search would delay the call
	// by a TTL.
	maySurvive := func(a *acquire) bool {
		return a.phase != phaseUndelivered && (fate == fateMigrated || fate == fateUnknown && a.token != 0)
	}
	for _, a := range members {
		if maySurvive(a) {
			s.detach(a, now, out)
		}
	}
	*r = registration{maxEnded: number, knownAfter: s.renewals.last}
	out.Ended = append(out.Ended, reg)
	for _, a := range members {
		if !maySurvive(a) && s.bySeq[a.seq] == a {
			s.handleServerLoss(a, loss, now, out)
		}
	}
}

// handleLostHold handles a hold that the server ended without a request from this session.
func (s *Session) handleLostHold(shard uint32, number uint64, h *lockv1.LostHold, now Time, out *Output) {
	if h == nil {
		return
	}
	a := s.bySeq[h.Seq]
	if a == nil && h.Seq == 0 {
		sameHold := func(b *acquire) bool { return b.token == h.Token && b.req.Name == h.Name }
		for _, b := range s.sortedAcquires(sameHold) {
			a = b
		}
	}
	if a == nil || a.req.Name != h.Name || a.token != 0 && a.token != h.Token {
		return
	}
	if a.phase == phaseReleasing || a.phase == phaseCancelling {
		// The response to the release or cancel completes the acquire.
		return
	}
	s.handleServerLoss(a, Loss{lostReason(h.Reason), h.Actor, h.Comment}, now, out)
}
