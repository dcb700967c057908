package executor

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Times and limits of migrations.
const (
	// movePatience is how long an answer may take. A leader answers at once, and stops
	// moving names if it is not asked again for some seconds.
	movePatience = 2 * time.Second
	// pollMove is how often it is asked while names move.
	pollMove = 100 * time.Millisecond
	// recordEvery is how often the map hears what has moved before all has. Until
	// then gateways find names by what the source answers, which costs them a detour.
	recordEvery = 2 * time.Second
	// enough voters will do for a destination that should have more, if it got none for
	// growPatience: any node can be lost then, and while one is, there is no place for
	// the others.
	enough       = 3
	growPatience = 15 * time.Second
)

// migration follows one of the map's. Only its source knows how far it is.
type migration struct {
	inquiry
	to uint32
	// moved is the last answer; nil: there was none yet.
	moved *Moved
	// recorded is when something of it was last proposed to the map, as the effect
	// record.
	recorded time.Duration
	record   uint64
	// reached is by what progress is noticed: voters of the destination, names moved.
	reached [2]uint64
}

// driveMigrations goes through the map's migrations in order of id.
func (e *Executor) driveMigrations() {
	listed := make(map[uint64]bool, len(e.in.Map.Migrations))
	for _, h := range e.in.Map.Migrations {
		listed[h.Id] = true
		t := e.migrations[h.Id]
		if t == nil {
			t = &migration{inquiry: inquiry{shard: h.FromShard, operator: h.Id, began: e.in.Now, progressed: e.in.Now}, to: h.ToShard}
			e.migrations[h.Id] = t
		}
		e.driveMigration(t, h)
	}
	for id, t := range e.migrations {
		if !listed[id] {
			e.memory.Handed[t.shard], e.memory.Handed[t.to] = e.in.Now, e.in.Now
			delete(e.migrations, id)
		}
	}
}

func (e *Executor) driveMigration(t *migration, h *placementv1.Migration) {
	if e.lost(&t.inquiry, movePatience) {
		e.again(&t.inquiry, 0)
	}
	if !e.free(&t.inquiry, movePatience) || e.recordMoved(t, h) {
		return
	}
	if h.CancelReason == "" {
		has, wants := placement.DestinationVoters(e.in.Map, h)
		t.reach(e.in.Now, uint64(has), t.reached[1])
		waits := has < wants && t.moved == nil && !begun(e.in.Map, h) && (has < enough || e.in.Now-t.progressed < growPatience)
		if waits && h.Actor == "" && placement.BalanceOf(e.in.Map).PausedBy != "" {
			t.progressed, t.began = e.in.Now, e.in.Now
		}
		if e.hopeless(&t.inquiry) {
			return
		}
		if waits {
			// The planner gives it its replicas.
			e.tell(&t.inquiry, "its destination gets replicas first")
			t.due = e.in.Now + pollSlow
			return
		}
	}
	t.askedAt = e.in.Now
	t.asked = e.effect(Effect{DriveMigration: &DriveMigration{Node: e.whom(&t.inquiry), Migration: h}})
	e.wake(t.askedAt + movePatience)
}

// begun says whether some of the names are at the destination by the map. From then on
// the others follow, however many replicas it has.
func begun(m *placementv1.Map, h *placementv1.Migration) bool {
	come := placement.Selectors(placement.ShardByID(m, h.ToShard))
	return slices.ContainsFunc(placement.DecodeSelectors(h.Names), func(s shard.Selector) bool { return slices.ContainsFunc(come, s.Overlaps) })
}

// reach notices progress.
func (t *migration) reach(now time.Duration, voters, names uint64) {
	if r := [2]uint64{voters, names}; r != t.reached {
		t.reached, t.progressed = r, now
	}
}

func (e *Executor) migrationAnswered(t *migration, a Answer) {
	if a.Err != "" || a.Moved == nil {
		e.again(&t.inquiry, a.Leader)
		return
	}
	if t.moved == nil {
		t.recorded = e.in.Now // what is done within a moment is recorded once
	}
	t.asked, t.failures, t.moved, t.leader = 0, 0, a.Moved, a.Moved.Leader
	t.reach(e.in.Now, t.reached[0], a.Moved.Moved)
	switch {
	case a.Moved.Over:
		t.due = e.in.Now
	case a.Moved.Waits != "":
		t.due = e.in.Now + pollSlow
		e.tell(&t.inquiry, "its leader waits: "+a.Moved.Waits)
	default:
		t.due = e.in.Now + pollMove
	}
}

// recordMoved tells the map what the source said, when that is due, and returns
// whether nothing is left to ask for.
func (e *Executor) recordMoved(t *migration, h *placementv1.Migration) bool {
	if t.moved == nil {
		return false
	}
	if _, proposed := e.proposals[t.record]; proposed {
		return t.moved.Over
	}
	news, all := unrecorded(e.in.Map, h, t.moved.Names)
	if !t.moved.Over && (len(news) == 0 || e.in.Now < t.recorded+recordEvery) {
		return false
	}
	c := placement.RecordMigration{Migration: h.Id, Moved: news, Over: t.moved.Over && all}
	t.recorded = e.in.Now
	t.record = e.propose(c, proposal{shard: t.shard})
	if c.Over {
		t.due = e.in.Now + pollSlow
		if h.CancelReason != "" {
			e.event(t.shard, h.Id, "ended after it was called off: %s", h.CancelReason)
		} else {
			e.event(t.shard, h.Id, "done after %s", (e.in.Now - t.began).Round(100*time.Millisecond))
		}
	}
	return t.moved.Over
}

// unrecorded returns what has moved and is not in the map, as much of it as one
// command may carry, and whether that is all.
func unrecorded(m *placementv1.Map, h *placementv1.Migration, moved []*placementv1.Selector) (news []shard.Selector, all bool) {
	come := placement.Selectors(placement.ShardByID(m, h.ToShard))
	news = slices.DeleteFunc(placement.DecodeSelectors(moved), func(s shard.Selector) bool { return shard.Covers(come, s) })
	n := placement.Portion(news)
	return news[:n], n == len(news)
}
