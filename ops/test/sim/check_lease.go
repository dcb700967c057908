package sim

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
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

// checkExtension verifies the extension of a unary hold by a KeepAlive. Both times are on the client's clock.
func (h *unaryHold) checkExtension(sent, until Time) {
	u := h.u
	if h.endedBy != 0 && h.endedBy <= sent {
		u.w.violate("P7", fmt.Sprintf("a KeepAlive of %s renewed %s (token %d), which had ended before it was sent",
			u.Name, h.req.Name, h.token))
	}
	id, _ := u.w.codec.Verify(u.id)
	u.w.checkLease(id.Session, h.req.Name, h.token, until-u.c.p.local())
}

// takenHold is a hold that was force-released or released by token, and the time at which its client learned that.
type takenHold struct {
	*unaryHold
	learned Time
}

// checkRenewed verifies a KeepAlive for a simpler client, which reads only `renewed` and may have missed any earlier
// response. It would extend all holds, including a lost one whose lease has not run out.
func (u *unarySession) checkRenewed(r *lockv1.KeepAliveResponse, holds []*unaryHold, sent, until Time) {
	now := u.c.p.local()
	u.taken = slices.DeleteFunc(u.taken, func(h takenHold) bool { return h.until <= now })
	if !r.Renewed {
		return
	}
	for _, h := range u.taken {
		if h.learned < sent {
			u.w.violate("P7", fmt.Sprintf("a KeepAlive of %s says renewed, although %s (token %d) was lost with %v of "+
				"its lease left", u.Name, h.req.Name, h.token, h.until-now))
		}
	}
	id, _ := u.w.codec.Verify(u.id)
	for _, h := range holds {
		if h.actsAsHolder && now < h.until {
			u.w.checkLease(id.Session, h.req.Name, h.token, until-now)
		}
	}
}

// checkLink verifies that a unary session's root shard has an active link to the shard of this hold. It skips
// holds that may have migrated. Renewals also reach the shards of inactive links, so without this check a
// missing activation would be caught only if a partition followed.
func (h *unaryHold) checkLink() {
	w := h.u.w
	id, err := w.codec.Verify(h.u.id)
	if err != nil || h.migrations != w.ownership.changes {
		return
	}
	root := w.currentState(id.Root.Shard)
	if root == nil || root.HasEnded(shard.Registration(id.Root.Registration)) {
		return
	}
	for _, s := range w.lockShards() {
		active := func(l shard.Link) bool { return l.Shard == s && l.Active }
		if m := w.currentState(s); m != nil && m.CheckToken(h.req.Name, shard.Token(h.token)) &&
			!slices.ContainsFunc(root.Links(id.Session), active) {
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
