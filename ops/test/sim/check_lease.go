package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// checkLease verifies that the lease at the shard that serves a hold lasts at least as long as the client
// assumes. Without this check, a client that extends its lease without the shard's ack would be caught only
// if it were partitioned right afterwards.
func (w *World) checkLease(session shard.SessionID, name string, token uint64, promised Time) {
	for _, s := range w.lockShards() {
		m := w.currentState(s)
		if m == nil || !m.CheckToken(name, shard.Token(token)) {
			continue
		}
		location, _ := m.Locate(name)
		left, ok := w.leader(s).loopOf(s).w.LeaseLeft(s, session)
		if ok && location == shard.LocationLocal && Time(left) < promised {
			w.violate("P7", fmt.Sprintf("the holder of %s (token %d) relies on a lease of %v, but shard %d has %v left",
				name, token, promised, s, Time(left)))
		}
	}
}

// checkLink verifies that a unary session's home shard has an active link to the shard of this hold. It skips
// holds that may have migrated. Renewals also reach the shards of inactive links, so without this check a
// missing activation would be caught only if a partition followed.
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

// currentState returns the state machine of a shard's leader. It returns nil if there is no leader or another
// replica has applied more entries.
func (w *World) currentState(id shard.ID) *shard.Machine {
	if n := w.leader(id); n != nil && n.loopOf(id).w.Machine(id).Applied() >= w.ownership.get(id).applied {
		return n.loopOf(id).w.Machine(id)
	}
	return nil
}
