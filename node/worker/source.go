package worker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// The source's side of a migration (package shard, Migrations): the leader moves names
// to another shard, one slice after the other. What has happened is in the states
// of both shards; what is kept here begins anew with each office.

const (
	// provenFor is how long a destination counts as able to commit, from the sending
	// of a request that it answered from its log.
	provenFor = Time(1_000_000_000)
	// farNames is about how many names in use go at first to a shard that is farAway or
	// farther: a connection carries little at once before it was used for a while, and the
	// shards of two nodes share one. After a slice that came through quickly twice as many
	// go together, up to farMost times as many, for which one chunk has room.
	farNames, farMost, farAway = 50, 32, Time(10_000_000)
	// longestTrip bounds what a destination that answers slowly counts as being away.
	longestTrip = Time(1_000_000_000)
	// askedFor is how long this goes on without being asked again.
	askedFor = Time(5_000_000_000)
	// After a slice that came back the next one begins after firstPause; after each
	// further one the pause doubles, up to longestPause.
	firstPause, longestPause = Time(1_000_000_000), Time(15_000_000_000)
	// A list that a slice broke is asked for again in a moment. For listReturns after
	// that, and while lists are being made for listMost, no further slice begins:
	// without a gap between slices no list would be whole until all have moved.
	listReturns, listMost = Time(50_000_000), Time(500_000_000)
	// sealSlice is the number of a slice that there never is.
	sealSlice = 1<<32 - 1
)

// source is what a leader knows of the names that it hands over.
type source struct {
	// wish is the newest one, asked when it last came; nil: none.
	wish  *DriveMigration
	asked Time
	// over: nothing can be frozen for the wish any more.
	over bool
	// uncut is what of the wish is still to be cut into slices, cut the first of it,
	// rest the slices that have not been tried. names and moved count names in use.
	uncut        []shard.Selector
	cut          *shard.Cutting
	rest         []shard.Selector
	names, moved uint64
	// trip is what the last Begin took, there and back with an entry; 0: none was
	// answered. together is how many of rest may go at once, going how many of them the
	// proposed Freeze has.
	trip            Time
	together, going int
	// proven is when the newest request was sent that the wish's destination answered
	// from its log; 0: none.
	proven Time
	// pause is the last one after a slice that came back, why its reason.
	pause, notBefore Time
	why              string
	// brokeList is when a list was last rejected because names moved; 0: never.
	brokeList Time

	// freeze: the next proposal is to begin with a Freeze of rest[0].
	freeze bool
	// proposed: a command of this shard's own for a migration has not applied.
	proposed bool
	// frozeAt is when the Freeze was proposed that applied last; 0: nobody looked.
	frozeAt Time
	carry   carry
	// step waits for the answer of a destination, whose generation was the one given
	// when it last answered.
	step       *step
	generation uint64
}

// moveNames takes a wish in. It waits for a confirmation, as SetMembers does: a leader
// that was deposed may not know of names that came since, and would say that they have
// gone.
func (w *Worker) moveNames(q *DriveMigration) {
	r := w.byShard[q.Shard]
	switch {
	case r == nil:
		w.out.NamesMoved = append(w.out.NamesMoved, NamesMoved{ID: q.ID, Err: ErrNotLeader})
	case r.m == nil || !r.leading:
		r.namesNotLed(q, ErrNotLeader)
	case r.reads.size() >= w.cfg.Limits.Reads:
		r.namesNotLed(q, ErrOverloaded)
	default:
		r.reads.next, r.reads.prompt = append(r.reads.next, readItem{names: new(*q)}), true
		w.mark(r)
	}
}

func (r *replica) namesNotLed(q *DriveMigration, err error) {
	r.w.out.NamesMoved = append(r.w.out.NamesMoved, NamesMoved{ID: q.ID, Err: err, Leader: r.otherLeader(), Term: r.term})
}

// wishNames goes on with a wish and answers with how far it is.
func (r *replica) wishNames(q *DriveMigration) {
	s := &r.source
	if s.wish == nil || s.wish.Migration < q.Migration {
		*s = source{wish: q, proposed: s.proposed, frozeAt: s.frozeAt, carry: s.carry, step: s.step, generation: s.generation}
	}
	a := NamesMoved{ID: q.ID, Leader: r.w.cfg.Node, Term: r.term, Moved: r.notOwned(q.Names)}
	if s.wish.Migration == q.Migration {
		s.asked = r.w.now
		s.wish.Stop = s.wish.Stop || q.Stop // an older request that comes late does not take it back
		a.Over, a.NamesMoved, a.Names, a.Waits = s.over, s.moved, s.names, r.waitsFor()
	}
	r.w.out.NamesMoved = append(r.w.out.NamesMoved, a)
}

// notOwned is what of the names the shard does not own.
func (r *replica) notOwned(names []shard.Selector) []shard.Selector {
	for _, o := range r.m.Selectors() {
		names = shard.Without(names, o)
	}
	return names
}

// waitsFor says what the wish waits for; empty: it goes on, or is over.
func (r *replica) waitsFor() string {
	s := &r.source
	switch {
	case s.over:
		return ""
	case !r.mayFreeze():
		return "the leadership is being handed over"
	}
	return s.why
}

// mayFreeze: a leader that is about to go begins nothing that its successor would
// have to settle.
func (r *replica) mayFreeze() bool {
	return r.move.phase == moveNone && r.giveUp == 0 && !r.outgoing() && !r.w.draining
}

// moveOn decides what comes next for names on their way, as far as that can be
// decided now. A slice that is frozen goes first, whoever froze it.
func (r *replica) moveOn() {
	s := &r.source
	s.freeze = false
	if !r.ready || r.m == nil || s.proposed {
		return
	}
	if a := r.assign; a != nil && r.m.OverBelow() <= a.ID {
		r.proposeStep(shard.KindAssign, new(*a))
		return
	}
	if h := r.repeated.due(r.w.now); h != nil {
		r.proposeStep(shard.KindPurge, h)
		return
	}
	if fs := r.m.FrozenSlices(); len(fs) > 0 && !(mutantFrozenTwice && len(fs) == 1 && s.carry.migration == 0 && s.wish != nil && !s.over) {
		r.carryOn(&fs[0])
		return
	}
	s.carry.close()
	s.carry = carry{}
	if s.wish != nil && !s.over {
		r.nextSlice()
	}
}

// wake is when there is something to do without anything happening; 0: never.
func (s *source) wake(now Time) Time {
	var at Time
	if s.step != nil {
		at = s.step.again
	}
	if c := &s.carry; c.migration != 0 && !c.calledOff && c.fate == shard.SliceUnknown {
		if due := c.since + s.patience(callOffAfter); at == 0 || due < at {
			at = due
		}
	}
	for _, t := range []Time{s.notBefore, s.brokeList + listReturns, s.brokeList + listMost} {
		if s.wish != nil && t > now && (at == 0 || t < at) {
			at = t
		}
	}
	return at
}

// nextSlice begins one if it is time, or ends the migration.
func (r *replica) nextSlice() {
	s, w := &r.source, r.source.wish
	if len(s.uncut)+len(s.rest) == 0 {
		// At the beginning that is all, at the end what came back.
		s.uncut, s.names = w.Names, s.moved
		for _, gone := range r.notOwned(w.Names) {
			s.uncut = shard.Without(s.uncut, gone)
		}
	}
	switch {
	case w.Stop || len(s.uncut)+len(s.rest) == 0:
		// The seal: whatever arrives late begins nothing for this migration any more.
		s.uncut, s.cut, s.rest, s.step = nil, nil, nil, nil
		r.proposeStep(shard.KindUnfreeze, &shard.Migration{ID: w.Migration, Below: w.Migration + 1, Slice: sealSlice, Peer: w.To})
	case !r.mayFreeze(), r.w.now-s.asked > askedFor, r.w.now < s.notBefore, r.listsGoFirst():
		s.step = nil
	case s.step != nil:
		r.askAgain()
	case s.trip != 0 && len(s.uncut) > 0: // readOn cuts it, by how far it has to go
	case s.trip == 0 || s.proven == 0 || r.w.now-s.proven >= provenFor+s.trip:
		r.ask(w.To, shard.KindBegin, &shard.Migration{ID: w.Migration, Below: w.Migration, Peer: r.shard})
	default:
		s.freeze = r.canPropose()
	}
}

func (r *replica) listsGoFirst() bool {
	broke := r.source.brokeList
	return broke != 0 && (r.w.now < broke+listReturns || len(r.lists) > 0 && r.w.now < broke+listMost)
}

// cutOn goes on cutting what is to move into slices.
func (r *replica) cutOn() {
	s := &r.source
	if s.cut == nil {
		s.cut = shard.NewCutting(s.uncut[0])
	}
	if r.m.Count(s.cut, scanPerStep) {
		most := r.w.cfg.Limits.SliceNames
		if s.trip >= farAway {
			most = min(most, farNames)
		}
		s.rest = append(s.rest, s.cut.Slices(most)...)
		s.names += uint64(s.cut.Names())
		s.uncut, s.cut = s.uncut[1:], nil
	}
}

// patience is how long to wait for a destination that would take d next door.
func (s *source) patience(d Time) Time { return d + 4*s.trip }

// nextOf is the next slice of rest, or some of them in one.
func (s *source) nextOf() (sel shard.Selector) {
	sel, s.going = s.rest[0], 1
	for ; s.going < min(s.together, len(s.rest)); s.going++ {
		joined := shard.With([]shard.Selector{sel}, s.rest[s.going])
		if len(joined) > 1 {
			break // they are not neighbours
		}
		sel = joined[0]
	}
	return sel
}

// arrived notes how long a slice took to a destination that is far away.
func (s *source) arrived(took Time) {
	switch {
	case s.trip < farAway:
	case took < s.trip*3/2:
		s.together = min(2*max(s.together, 1), farMost)
	case took > 2*s.trip:
		s.together /= 2
	}
}

// takeFreeze puts the Freeze that moveOn decided on in front of what is about to be
// proposed. What is left of deadlines counts from now: it goes at once, or putBack
// takes it away again.
func (r *replica) takeFreeze() bool {
	s := &r.source
	if !s.freeze {
		return false
	}
	h := &shard.Migration{ID: s.wish.Migration, Below: s.wish.Migration, Slice: 1, Peer: s.wish.To, Selector: s.nextOf(), Left: r.leftOfSilent()}
	for _, v := range r.m.Migrations() {
		if v.ID == h.ID {
			h.Slice = uint32(len(v.Slices)) + 1
		}
	}
	r.proposeStep(shard.KindFreeze, h)
	last := len(r.own) - 1
	freeze := r.own[last]
	copy(r.own[1:], r.own[:last])
	r.own[0] = freeze
	return true
}

func (r *replica) putBack() {
	r.load--
	r.loadBytes -= cost(&r.own[0].cmd)
	r.own = slices.Delete(r.own, 0, 1)
	r.source.proposed = false
}

// leftOfSilent is silent, and if those are too many for a Freeze, those who have
// least left: whoever isn't named gets a full TTL.
func (r *replica) leftOfSilent() []shard.Remaining {
	left := r.silent()
	if len(left) > shard.MaxLeft {
		slices.SortStableFunc(left, func(a, b shard.Remaining) int { return cmp.Compare(a.Left, b.Left) })
		left = left[:shard.MaxLeft]
	}
	return left
}

// proposeStep queues a command of this shard's own for a migration. It goes before what
// sessions ask for.
func (r *replica) proposeStep(k shard.Kind, h *shard.Migration) {
	h.Generation = r.m.Generation()
	r.source.proposed, r.source.freeze = true, false
	r.pushOwn(shard.Command{Kind: k, Migration: h})
}

// stepApplied takes the result of a command of proposeStep. What it did is in the
// state, from which moveOn goes on.
func (r *replica) stepApplied(p *proposal, o *op, res *shard.Result) {
	s, h := &r.source, o.migration
	s.proposed = false
	wished := s.wish != nil && s.wish.Migration == h.ID
	switch {
	case o.kind == shard.KindAssign:
		s.step = nil                // of a slice that is not frozen any more
		s.wish, r.assign = nil, nil // an older wish, for which nobody asks any more
		r.w.log(levelWarn, r, "the shard owns what the map says from now on", "assignment", h.ID, "status", res.Status)
	case res.Status == shard.StatusGeneration: // again, with the present one
	case h.Slice == sealSlice:
		if wished {
			s.over = true
			r.w.log(levelInfo, r, "migration over", "migration", h.ID, "to_shard", uint32(h.Peer), "names_moved", s.moved)
		}
	case o.kind == shard.KindPurge:
		r.repeated.keep(h, r.w.now)
		r.purged(wished)
	case o.kind == shard.KindUnfreeze:
		r.w.counters.SlicesUnfrozen++
		r.holdOff(s.why)
	case res.Status == shard.StatusOK:
		s.frozeAt = p.at
		if wished {
			s.rest = s.rest[s.going:]
		}
	case wished && res.Status == shard.StatusNoMigration:
		s.wish.Stop = true // an earlier leader has ended it
	case wished:
		s.rest = nil // it is cut anew
		r.holdOff(fmt.Sprintf("shard %d can't freeze names: %s", r.shard, rejection(res)))
	}
}

// holdOff lets the next slice wait.
func (r *replica) holdOff(why string) {
	s := &r.source
	s.pause = min(max(2*s.pause, firstPause), longestPause)
	s.notBefore, s.why = r.w.now+s.pause, why
}
