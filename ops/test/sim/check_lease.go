package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// checkLease verifies that the shard that serves a hold honours the lease that its client relies on. Without this
// check, a wrongly credited renewal shows only if the client is cut off right afterwards.
func (w *World) checkLease(session shard.SessionID, name string, token uint64, promised Time) {
	for _, s := range w.lockShards() {
		m := w.currentState(s)
		if m == nil || !m.CheckToken(name, shard.Token(token)) {
			continue
		}
		place, _ := m.Locate(name)
		left, ok := w.leader(s).loopOf(s).w.LeaseLeft(s, session)
		if ok && place == shard.LocationLocal && Time(left) < promised {
			w.violate("P7", fmt.Sprintf("the holder of %s (token %d) relies on a lease of %v, but shard %d has %v left",
				name, token, promised, s, Time(left)))
		}
	}
}

// checkLink verifies that the session's home has an active link to a hold that never migrated. Idle links are
// renewed too, so without this check a missing activation shows only if a partition follows.
func (h *unaryHold) checkLink() {
	w := h.u.w
	id, err := w.codec.Verify(h.u.id)
	if err != nil || h.migrations != w.ownership.changes {
		return
	}
	home := w.currentState(id.Home.Shard)
	if home == nil || home.HasEnded(shard.Registration(id.Home.Registration)) {
		return
	}
	for _, s := range w.lockShards() {
		active := func(l shard.Link) bool { return l.Shard == s && l.Active }
		if m := w.currentState(s); m != nil && m.CheckToken(h.req.Name, shard.Token(h.token)) &&
			!slices.ContainsFunc(home.Links(id.Session), active) {
			w.violate("P7", fmt.Sprintf("%s holds %s in shard %d without an active link", h.u.Name, h.req.Name, s))
		}
	}
}

// currentState returns the state of a shard's leader, or nil if there is no leader or it lags.
func (w *World) currentState(id shard.ID) *shard.Machine {
	if n := w.leader(id); n != nil && n.loopOf(id).w.Machine(id).Applied() >= w.ownership.get(id).applied {
		return n.loopOf(id).w.Machine(id)
	}
	return nil
}

// checkLeaseLoss reports a violation if a lease expired before any fault was injected. Short TTLs are exempt,
// because one latency spike can exhaust them.
func (s *Session) checkLeaseLoss(why core.LostReason) {
	if s.w.faultFree && why == core.LostDeadline && s.core.TTL() >= 3*second+5*s.w.maxWANRTT() {
		s.w.violate("lease", fmt.Sprintf("session %s (TTL %v) lost its lease without any fault", s.Name, s.core.TTL()))
	}
}
