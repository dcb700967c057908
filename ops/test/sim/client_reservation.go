package sim

import (
	"fmt"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// This file has the workload of reservations. Short ones compete for the workload's locks. A few long ones have locks
// of their own, so that they meet the slow faults, such as recoveries, without stopping the other traffic.

const (
	maxLongReservations = 8
	maxShortHandles     = 6
	longReservation     = hour
)

// handle is a reservation whose grant has reached its client. Every client may claim it, also after its end.
type handle struct {
	name       string
	token, key uint64
	// The remaining fields describe the time of the grant, and are used only to count coverage.
	shard     shard.ID
	leader    *node
	rollbacks int
}

// handlePool has the handles that the workload uses.
type handlePool struct {
	short, long []handle
	longNames   []string
}

func (p *handlePool) all() []handle { return slices.Concat(p.short, p.long) }

// reservationRequest turns a random acquire into one that makes a reservation, or concerns an existing one.
func (w *World) reservationRequest(r Request) Request {
	p := &w.handles
	handles, key := p.all(), 1+w.rng.Uint64N(2) // a stale handle thus often has its successor's key
	r.LockDelay, r.MinHold = 0, 0
	switch n := w.rng.IntN(12); {
	case n < 2 && len(p.longNames) < maxLongReservations:
		r = exclusive(fmt.Sprint(namePrefix, "reserved", len(p.longNames)), 0)
		r.Key, r.MinHold = key, longReservation
		p.longNames = append(p.longNames, r.Name)
	case n < 4 || len(handles) == 0:
		if r.Mode == lockv1.Mode_MODE_EXCLUSIVE {
			r.Key, r.MinHold = key, ms*Time(1+w.rng.IntN(5000))
		}
	case n == 4:
		r = exclusive(pick(w, handles).name, 0)
	default:
		h := pick(w, handles)
		r.Name, r.Mode, r.Permits, r.Limit = h.name, lockv1.Mode_MODE_EXCLUSIVE, 0, 0
		r.Claim, r.Key, r.Wait = h.token, h.key, min(r.Wait, 2*second)
		if n == 5 {
			r.Key = key
		}
	}
	return r
}

// useReservation publishes the handle of a new reservation, or schedules the changes of a claim. Some changes follow
// the release, as those of a paused claimer would.
func (c *Client) useReservation(r Request, token uint64, hold Time) {
	w, p := c.w, &c.w.handles
	long := slices.Contains(p.longNames, r.Name)
	if r.Claim == 0 {
		id := w.shardOf(r.Name)
		h := handle{r.Name, token, r.Key, id, w.leader(id), len(w.rollbacks)}
		if long {
			p.long = append(p.long, h)
		} else {
			p.short = append(p.short[len(p.short)/maxShortHandles:], h)
		}
		return
	}
	w.coverClaim(r)
	for i := range w.rng.Uint64N(3) {
		req := &lockv1.SetMinHoldRequest{Name: r.Name, Token: token, Seq: i + 1, MinHoldMs: 1 + w.rng.Uint64N(4000)}
		if w.rng.IntN(3) == 0 && (!long || w.rng.IntN(10) == 0) {
			req.MinHoldMs = 0
		}
		c.p.later(w.upTo(hold*3/2), func() { c.setMinHold(req, r.Claim) })
	}
	if w.rng.IntN(50) == 0 {
		c.p.later(w.upTo(2*hold), func() { c.forceRelease(r.Name, r.Claim, true) })
	}
}

// coverClaim counts a granted claim, and the events that its reservation has survived.
func (w *World) coverClaim(r Request) {
	w.cover(pathClaim)
	id := w.shardOf(r.Name)
	if m := w.currentState(id); m != nil && m.NameUsage(r.Name).Waits > 0 {
		w.cover(pathClaimPastWaiters)
	}
	for _, h := range w.handles.all() {
		switch leader := w.leader(id); {
		case h.name != r.Name || h.token != r.Claim:
		case slices.ContainsFunc(w.rollbacks[h.rollbacks:], func(b *rollback) bool { return b.covers(r.Name) }):
			w.cover(pathClaimAfterRecovery)
		case h.shard != id:
			w.cover(pathClaimAfterMigration)
		case h.leader != nil && leader != nil && h.leader != leader:
			w.cover(pathClaimAfterFailover)
		}
	}
}

// coverSnapshot counts the reservations in an installed snapshot. m is nil for the meta shard.
func (w *World) coverSnapshot(m *shard.Machine) {
	for _, h := range w.handles.all() {
		if m != nil && uint64(m.Describe(h.name).Reservation.Token) == h.token {
			w.cover(pathReservationInSnapshot)
		}
	}
}
