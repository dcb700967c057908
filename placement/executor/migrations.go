package executor

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// movePatience is the timeout of a DriveMigration request. It is short because the source responds
	// immediately and suspends the migration if it is not polled for a few seconds.
	movePatience = 2 * time.Second
	// pollMove is the polling interval while a migration makes progress.
	pollMove = 100 * time.Millisecond
	// recordEvery is how often partial progress is recorded in the map. Until then, requests for migrated
	// names cost gateways a redirect.
	recordEvery = 2 * time.Second
	// A migration starts with only minDestinationVoters if the destination gains no voter for
	// upReplicationTimeout. Three voters tolerate one failure, and more may be impossible to place while a
	// node is down.
	enough       = 3
	growPatience = 15 * time.Second
)

// migration tracks one of the map's migrations. The source shard is authoritative for its progress.
type migration struct {
	inquiry
	to uint32
	// moved is the source's latest response, or nil.
	moved *Moved
	// recorded and record are the time and effect ID of the latest RecordMigration proposal.
	recorded time.Duration
	record   uint64
	// reached holds the progress counters: destination voters and locks migrated.
	reached [2]uint64
}

// driveMigrations advances the map's migrations in order of ID.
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
			// The planner's up-replicate rule adds the replicas.
			e.tell(&t.inquiry, StepUpReplicate)
			t.due = e.in.Now + pollSlow
			return
		}
	}
	t.askedAt = e.in.Now
	t.asked = e.effect(Effect{DriveMigration: &DriveMigration{Node: e.whom(&t.inquiry), Migration: h}})
	e.wake(t.askedAt + movePatience)
}

// begun reports whether the map shows any of the migration's names at the destination. From then on, the
// migration continues regardless of the destination's voter count.
func begun(m *placementv1.Map, h *placementv1.Migration) bool {
	come := placement.Selectors(placement.ShardByID(m, h.ToShard))
	return slices.ContainsFunc(placement.DecodeSelectors(h.Names), func(s shard.Selector) bool { return slices.ContainsFunc(come, s.Overlaps) })
}

// reach resets the stall timer if either counter has changed.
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
		t.recorded = e.in.Now // so that a short migration needs only one record
	}
	t.asked, t.failures, t.moved, t.leader = 0, 0, a.Moved, a.Moved.Leader
	t.reach(e.in.Now, t.reached[0], a.Moved.Moved)
	switch {
	case a.Moved.Over:
		t.due = e.in.Now
	case a.Moved.Waits != "":
		t.due = e.in.Now + pollSlow
		e.tell(&t.inquiry, StepBlocked+": "+a.Moved.Waits)
	default:
		t.due = e.in.Now + pollMove
	}
}

// recordMoved proposes the source's progress to the map when due, and reports whether the source has
// finished.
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
		e.reportEnd(&t.inquiry, h.CancelReason)
	}
	return t.moved.Over
}

// unrecorded returns as many migrated but unrecorded selectors as fit in one command, and whether those are
// all.
func unrecorded(m *placementv1.Map, h *placementv1.Migration, moved []*placementv1.Selector) (news []shard.Selector, all bool) {
	come := placement.Selectors(placement.ShardByID(m, h.ToShard))
	news = slices.DeleteFunc(placement.DecodeSelectors(moved), func(s shard.Selector) bool { return shard.Covers(come, s) })
	n := placement.Portion(news)
	return news[:n], n == len(news)
}
