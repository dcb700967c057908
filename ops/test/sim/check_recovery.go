package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// This file relaxes the checks by what docs/operate/recovery.md gives up, and only for the locks that lost a change:
//
//   - A missed grant: the lock can have two holders until one TTL after the failure.
//   - A missed release: a hold or wait can reappear, and lasts until its session ends.
//   - A missed wait loses its queue position.
//   - A missed change of a minimum hold has no effect. This is assumed of all earlier grants in the recovered shard.
//   - A missed reservation is lost, a missed extension has no effect, and a missed end revives the reservation.
//
// Tokens must still increase, and all checks apply to later acquires and to locks in shards that kept their quorum.

// rollback describes the changes that a recovery or a promotion discarded.
type rollback struct {
	failedAt, at Time
	// names are those that the recovered shard or the promoted region took over.
	names []shard.Selector
	// latest is the shard's last state before the failure, and survivor the state from which it was recovered. Both are
	// nil after a promotion, which keeps nothing.
	latest, survivor *shard.Machine
	// firstToken exceeds the tokens that were granted before.
	firstToken uint64
}

// observeRecovery completes a shard's rollback. m is the first state of the recovered shard.
func (w *World) observeRecovery(o *shardOwnership, m *shard.Machine) {
	w.markMilestone(pathRestoreAfterRecovery, nil)
	r := o.rollback
	r.at, r.names, r.latest, r.firstToken = w.now, m.Selectors(), o.latest, uint64(m.NextToken())
	a, b := r.latest.Selectors(), r.survivor.Selectors()
	if len(shard.WithoutAll(a, b))+len(shard.WithoutAll(b, a)) > 0 {
		w.cover(pathStaleOwnership)
	}
	w.rollbacks, o.rollback, o.applied = append(w.rollbacks, r), nil, 0
}

// discardRegion records that the names of a lost region's shards are about to be promoted.
func (w *World) discardRegion(d *disaster) {
	r := &rollback{failedAt: d.at, at: w.now, names: []shard.Selector{allNames}}
	for _, o := range w.ownership.all {
		// A shard that is missing from the map was known only in the lost region.
		if s := placement.ShardByID(w.maps.newest, uint32(o.id)); s == nil || placement.Scope(s) == d.region {
			o.owns, o.serves, o.discarded = nil, nil, true
		}
		r.names = shard.WithoutAll(r.names, o.owns)
		if o.latest != nil {
			r.firstToken = max(r.firstToken, uint64(o.latest.NextToken()))
		}
	}
	w.rollbacks = append(w.rollbacks, r)
}

// discardUnlisted records that the shards which a recovery dropped own nothing. A recovered map can show a destination
// as unused although it has received names, if it has lost its quorum (M15). One that has a leader remains checked.
func (w *World) discardUnlisted() {
	for _, o := range w.ownership.all {
		if placement.ShardByID(w.maps.newest, uint32(o.id)) == nil && w.leader(o.id) == nil {
			o.owns, o.serves = nil, nil
		}
	}
}

// covers reports whether the recovered shard or the promoted region took over the lock.
func (r *rollback) covers(name string) bool {
	return slices.ContainsFunc(r.names, func(s shard.Selector) bool { return s.Contains(name) })
}

// affects reports whether a change of the lock was discarded.
func (r *rollback) affects(name string) bool {
	if !r.covers(name) {
		return false
	}
	if r.survivor == nil || !r.latest.Owns(name) {
		return true
	}
	a, b := r.latest.Describe(name), r.survivor.Describe(name)
	return a.Delayed > b.Delayed || a.Limit != b.Limit ||
		!slices.EqualFunc(a.Holders, b.Holders, func(x, y shard.HolderView) bool { return x.Token == y.Token }) ||
		!slices.EqualFunc(a.Queue, b.Queue, func(x, y shard.WaiterView) bool {
			return x.Session == y.Session && r.latest.Time()-shard.LeaderTime(x.Waiting) ==
				r.survivor.Time()-shard.LeaderTime(y.Waiting)
		})
}

// affectsReservation is like affects, and also compares the ends of the lock's reservations.
func (r *rollback) affectsReservation(name string) bool {
	fromZero := func(m *shard.Machine) shard.ReservationView {
		v := m.Describe(name).Reservation
		if v.Token != 0 {
			v.Remaining += int64(m.Time())
		}
		return v
	}
	return r.affects(name) || r.covers(name) && fromZero(r.latest) != fromZero(r.survivor)
}

// lostGrant reports whether the hold was granted before the rollback and did not survive it.
func (r *rollback) lostGrant(name string, token uint64) bool {
	return token < r.firstToken && r.affects(name) &&
		(r.survivor == nil || !r.survivor.CheckToken(name, shard.Token(token)))
}

// revived reports whether the survivor had a hold that was no longer in the shard's last state.
func (r *rollback) revived(name string, token uint64) bool {
	t := shard.Token(token)
	return r.survivor != nil && r.survivor.CheckToken(name, t) && !r.latest.CheckToken(name, t)
}

// lostRevocation reports whether the shard had applied the session's revocation, and the survivor had not.
func (r *rollback) lostRevocation(id shard.ID, session shard.SessionID) bool {
	revoked := func(m *shard.Machine) bool {
		v, ended := m.Ended(session)
		return ended && v.Reason == shard.ReasonRevoked
	}
	return r.survivor != nil && r.survivor.ID() == id && revoked(r.latest) && !revoked(r.survivor)
}

// restored reports whether the rollback may have brought back a hold or wait of the session.
func (r *rollback) restored(name, session string) bool {
	if r.survivor == nil || !r.affects(name) {
		return false
	}
	l := r.survivor.Describe(name)
	return slices.ContainsFunc(l.Holders, func(h shard.HolderView) bool { return h.Client == session }) ||
		slices.ContainsFunc(l.Queue, func(x shard.WaiterView) bool { return x.Client == session })
}

// rolledBack reports whether a recovery or promotion has discarded a change of the lock.
func (w *World) rolledBack(name string) bool {
	return slices.ContainsFunc(w.rollbacks, func(r *rollback) bool { return r.affects(name) })
}

// lostEntriesSince reports whether a recovery after t has discarded entries of the lock's shard. They may include both
// an acquire and its cancel, which together leave the lock unchanged.
func (w *World) lostEntriesSince(name string, t Time) bool {
	return slices.ContainsFunc(w.rollbacks, func(r *rollback) bool {
		return r.at > t && r.survivor != nil && r.latest.Owns(name) && r.survivor.Applied() < r.latest.Applied()
	})
}

// restored is [rollback.restored] for any rollback.
func (w *World) restored(name, session string) bool {
	return slices.ContainsFunc(w.rollbacks, func(r *rollback) bool { return r.restored(name, session) })
}

// mayRelyOnLostGrant reports whether a belief is in a grant that a rollback discarded, and its lease can still run.
func (w *World) mayRelyOnLostGrant(b *history.Event) bool {
	return slices.ContainsFunc(w.rollbacks, func(r *rollback) bool {
		if !r.lostGrant(b.Name, b.Token) {
			return false
		}
		opened := slices.IndexFunc(w.history, func(e history.Event) bool {
			return e.Kind == history.SessionOpened && e.Session == b.Session
		})
		return w.now < r.failedAt+Time(w.history[opened].TTL)
	})
}

// excuse returns the history without the events that the rollback invalidated, and with a forced release of each
// grant that it discarded. It also marks the holds that it revived, and the locks whose reservations it changed.
func (r *rollback) excuse(events []history.Event) []history.Event {
	before := func(e *history.Event) bool { return Time(e.At) < r.at }
	earlier := map[uint64]bool{} // the acquires of affected locks that were invoked before the rollback, by call ID
	later := map[nameToken]bool{}
	var forced []history.Event
	for i := range events {
		switch e := &events[i]; {
		case e.Op != history.Acquire:
		case e.Kind == history.Invoke:
			earlier[e.Call] = before(e) && r.affects(e.Name)
			if e.Key != 0 && e.Reservation == 0 && before(e) && r.affectsReservation(e.Name) {
				forced = append(forced, history.Event{
					At: history.Time(r.at), Kind: history.RolledBack, Client: -1, Node: -1, Name: e.Name,
				})
			}
		case e.Outcome != history.OK:
		case !earlier[e.Call]:
			later[nameToken{e.Name, e.Token}] = true
		case r.lostGrant(e.Name, e.Token):
			forced = append(forced, history.Event{
				At: history.Time(r.at), Kind: history.Forced, Client: -1, Node: -1, Name: e.Name, Token: e.Token,
			})
		case r.revived(e.Name, e.Token):
			forced = append(forced, history.Event{
				At: history.Time(r.at), Kind: history.RolledBack, Client: -1, Node: -1, Name: e.Name, Token: e.Token,
				NextToken: r.firstToken,
			})
		}
	}
	var out []history.Event
	for _, e := range events {
		if !before(&e) {
			out, forced = append(out, forced...), nil
		}
		restored := func(h history.Holder) bool {
			return !later[nameToken{e.Name, h.Token}] && r.restored(e.Name, h.Client)
		}
		switch {
		case e.Kind == history.Waiting && earlier[e.Call]:
			continue
		case e.Op == history.SetMinHold && e.Reservation == 0 && e.Token < r.firstToken && r.covers(e.Name):
			e.Outcome = history.OutcomeUnknown
		case e.Kind == history.Return && e.Op == history.Describe && !before(&e) &&
			slices.ContainsFunc(e.Holders, restored):
			e.Outcome = history.OutcomeUnknown
		}
		out = append(out, e)
	}
	return out
}
