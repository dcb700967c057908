package sim

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// checkLease verifies that the lease at the shard that serves a hold lasts at least as long as the client
// assumes. Without this check, a client that extends its lease without the shard's ack would be caught only
// if it were partitioned right afterwards.
//
// A revocation overrides P7. If it reaches the source of a frozen span, the destination gets the hold without a lease.
func (w *World) checkLease(session shard.SessionID, holder, name string, token uint64, promised Time) {
	for _, s := range w.lockShards() {
		m := w.currentState(s)
		if m == nil || !m.CheckToken(name, shard.Token(token)) {
			continue
		}
		location, _ := m.Locate(name)
		left, ok := w.leader(s).loopOf(s).w.LeaseLeft(s, session)
		revoked := left == 0 && w.forces.marked[forceScope{name, holder, 0}] != 0
		if ok && location == shard.LocationLocal && Time(left) < promised && !revoked {
			w.violate("P7", fmt.Sprintf("the holder of %s (token %d) relies on a lease of %v, but shard %d has %v left",
				name, token, promised, s, Time(left)))
		}
	}
}

// maxCheckedGrants exempts the large sessions of the scale scenarios from checkLease, which visits every shard for
// each grant and renewal.
const maxCheckedGrants = 64

// checkLease verifies the hold's current deadline.
func (g *Grant) checkLease() {
	s := g.s
	if !g.actsAsHolder || s.inc != s.c.p.inc || g.deadline() <= s.c.p.local() {
		return
	}
	ttl := s.core.TTL()
	s.w.checkNotEnded(s.Name, heldToken{g.Req.Name, g.Token}, g.endedBy, g.deadline()+core.Margin(ttl, driftPPM)-ttl)
	s.w.checkLease(s.id, s.Name, g.Req.Name, g.Token, g.deadline()-s.c.p.local())
}

// observeRenewal counts a KeepAlive that is being sent, and records the holds that it must not renew.
func (s *Session) observeRenewal(r *lockv1.KeepAliveRequest) {
	s.w.stats.KeepAlives++
	s.w.stats.NamedHolds += uint64(len(r.Holds))
	if len(s.list) > maxCheckedGrants {
		return
	}
	for _, g := range s.list {
		if (g.actsAsHolder || g.suspended) && g.endedBy == 0 && s.w.hasEnded(heldToken{g.Req.Name, g.Token}) {
			g.endedBy = s.c.p.local()
		}
	}
}

// hasEnded reports whether the shard that serves a lock is known not to have the hold.
func (w *World) hasEnded(h heldToken) bool {
	m := w.currentState(w.shardOf(h.name))
	if m == nil {
		return false
	}
	place, _ := m.Locate(h.name)
	return place == shard.LocationLocal && !m.CheckToken(h.name, shard.Token(h.token))
}

// checkNotEnded verifies that a hold was not renewed by a request that was sent after its end. endedBy is 0 if no end
// was seen. Both times are on the client's clock.
func (w *World) checkNotEnded(session string, h heldToken, endedBy, sent Time) {
	if endedBy != 0 && endedBy <= sent && !w.rolledBack(h.name) {
		w.violate("P7", fmt.Sprintf("a KeepAlive of %s renewed %s (token %d), which had ended before it was sent",
			session, h.name, h.token))
	}
}

// checkSessionEnded verifies that only a close or a revocation bars an SDK's session from a shard. After an expiry, and
// after the end of an idle registration, the session registers again.
func (s *Session) checkSessionEnded(call *lockv1.Call, r *lockv1.Reply) {
	f := r.GetFailure()
	if call.GetAcquire() != nil && reason.Of(f) == reason.SessionEnded && f.Detail.Actor == "" && s.closeCall == 0 {
		s.w.violate("liveness", fmt.Sprintf("%s was neither closed nor revoked, but its acquire failed: %s",
			s.Name, f.Message))
	}
}

// currentState returns the state machine of a shard's leader. It returns nil if there is no leader or another
// replica has applied more entries.
func (w *World) currentState(id shard.ID) *shard.Machine {
	if n := w.leader(id); n != nil && n.loopOf(id).w.Machine(id).Applied() >= w.ownership.get(id).applied {
		return n.loopOf(id).w.Machine(id)
	}
	return nil
}
