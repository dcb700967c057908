package sim

import (
	"fmt"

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

// observeEnd records whether the shard that serves the lock no longer has the hold.
func (h *unaryHold) observeEnd() {
	if m := h.u.w.currentState(h.u.w.shardOf(h.req.Name)); m != nil && h.endedBy == 0 {
		place, _ := m.Locate(h.req.Name)
		if place == shard.LocationLocal && !m.CheckToken(h.req.Name, shard.Token(h.token)) {
			h.endedBy = h.u.c.p.local()
		}
	}
}

// checkExtension verifies the lease that a grant or a KeepAlive gives to a unary hold. Both times are on the client's
// clock.
func (h *unaryHold) checkExtension(sent, until Time) {
	u := h.u
	if h.endedBy != 0 && h.endedBy <= sent {
		u.w.violate("P7", fmt.Sprintf("a KeepAlive of %s renewed %s (token %d), which had ended before it was sent",
			u.Name, h.req.Name, h.token))
	}
	id, _ := u.w.codec.Verify(u.id)
	u.w.checkLease(id.Session, h.req.Name, h.token, until-u.c.p.local())
}

// currentState returns the state machine of a shard's leader. It returns nil if there is no leader or another
// replica has applied more entries.
func (w *World) currentState(id shard.ID) *shard.Machine {
	if n := w.leader(id); n != nil && n.loopOf(id).w.Machine(id).Applied() >= w.ownership.get(id).applied {
		return n.loopOf(id).w.Machine(id)
	}
	return nil
}
