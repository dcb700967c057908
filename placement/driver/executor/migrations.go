package executor

import (
	"cmp"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// migrationRequestTimeout is the timeout of a DriveMigration request. It is short because the source responds
	// immediately and suspends the migration if it is not polled for a few seconds.
	migrationRequestTimeout = 2 * time.Second
	// migrationPollInterval is the polling interval while a migration makes progress.
	migrationPollInterval = 100 * time.Millisecond
	// recordInterval is how often partial progress is recorded in the map. Until then, requests for migrated
	// names cost gateways a redirect.
	recordInterval = 2 * time.Second
	// If the destination gains no voter for upReplicationTimeout, the migration proceeds as long as the
	// destination has minDestinationVoters. Three voters tolerate one failure, and more may be impossible to
	// place while a node is down.
	minDestinationVoters = 3
	upReplicationTimeout = 15 * time.Second
)

// migration tracks one of the map's migrations. Its [placement.LeadingShard] is authoritative for its progress.
type migration struct {
	poller
	other uint32 // the shard that is not polled
	// generation is that of a map in which the migration is ready to start, or 0.
	generation uint64
	// status is the source's latest response, or nil.
	status *nodev1.DriveMigrationResponse
	// recordedAt is when the latest RecordMigration was proposed, and recordID is the Effect.ID of that
	// proposal.
	recordedAt time.Duration
	recordID   uint64
	// reached holds the last observed numbers of destination voters, and of migrated locks plus chunks. A change in
	// either counts as progress.
	reached [2]uint64
	// mostChunks is the highest count of chunks since a lock last moved. A new leader of the source counts from 0.
	mostChunks uint32
}

// driveMigrations advances the map's migrations in order of ID.
func (e *Executor) driveMigrations() {
	listed := make(map[uint64]bool, len(e.in.Map.Migrations))
	for _, mig := range e.in.Map.Migrations {
		listed[mig.Id] = true
		t := e.migrations[mig.Id]
		if t == nil {
			t = &migration{poller: poller{operator: mig.Id, began: e.in.Now, progressed: e.in.Now}}
			t.shard, t.other = placement.LeadingShard(mig)
			e.migrations[mig.Id] = t
		}
		e.driveMigration(t, mig)
	}
	for id, t := range e.migrations {
		if !listed[id] {
			e.history.LastMigrated[t.shard], e.history.LastMigrated[t.other] = e.in.Now, e.in.Now
			delete(e.migrations, id)
		}
	}
}

func (e *Executor) driveMigration(t *migration, mig *placementv1.Migration) {
	if e.timedOut(&t.poller, migrationRequestTimeout) {
		e.backOff(&t.poller, 0)
	}
	if !e.readyToSend(&t.poller, migrationRequestTimeout) || e.recordMoved(t, mig) {
		return
	}
	if mig.CancelReason == "" {
		has, wants := placement.DestinationVoters(e.in.Map, mig)
		t.noteProgress(e.in.Now, uint64(has), t.reached[1])
		waits := has < wants && t.status == nil && !hasMigratedNames(e.in.Map, mig) &&
			(has < minDestinationVoters || e.in.Now-t.progressed < upReplicationTimeout)
		if waits && mig.Actor == "" && placement.PausedBy(e.in.Map) != "" {
			t.progressed, t.began = e.in.Now, e.in.Now
		}
		if e.cancelIfStalled(&t.poller) {
			return
		}
		if waits {
			// The planner's up-replicate rule adds the replicas.
			e.reportStatus(&t.poller, StepUpReplicate)
			t.due = e.in.Now + slowPollInterval
			return
		}
		t.generation = cmp.Or(t.generation, e.in.Map.Generation)
		if e.awaitsMap(t, mig) {
			e.wake(e.in.Now + migrationPollInterval)
			return
		}
	}
	t.sentAt = e.in.Now
	t.inFlight = e.effect(Effect{
		Node:           e.pickNode(&t.poller),
		DriveMigration: &nodev1.DriveMigrationRequest{ClusterId: e.in.Map.ClusterId, Migration: mig},
	})
	e.wake(t.sentAt + migrationRequestTimeout)
}

// awaitsMap reports whether a migration cannot start yet, because one of its shards has no majority of voters whose
// nodes know of it (M15). A recovery of the meta shard could otherwise forget the migration although that shard
// survives, and the map would never learn where the names are.
func (e *Executor) awaitsMap(t *migration, mig *placementv1.Migration) bool {
	if t.status != nil || hasMigratedNames(e.in.Map, mig) {
		return false
	}
	return slices.ContainsFunc([]uint32{mig.FromShard, mig.ToShard}, func(id uint32) bool {
		voters, informed := 0, 0
		for _, r := range placement.ShardByID(e.in.Map, id).Replicas {
			if r.Learner {
				continue
			}
			voters++
			if e.in.Loads.Node(r.Node).Report.GetMapGeneration() >= t.generation {
				informed++
			}
		}
		return informed <= voters/2
	})
}

// hasMigratedNames reports whether the map shows any of the migration's names at the destination. From then on, the
// migration continues regardless of the destination's voter count.
func hasMigratedNames(m *placementv1.Map, mig *placementv1.Migration) bool {
	destOwns := placement.Selectors(placement.ShardByID(m, mig.ToShard))
	return slices.ContainsFunc(placement.DecodeSelectors(mig.Names), func(s shard.Selector) bool {
		return slices.ContainsFunc(destOwns, s.Overlaps)
	})
}

// noteProgress resets the stall timer if either counter has changed.
func (t *migration) noteProgress(now time.Duration, voters, moved uint64) {
	if r := [2]uint64{voters, moved}; r != t.reached {
		t.reached, t.progressed = r, now
	}
}

func (e *Executor) handleMigrationResponse(t *migration, a Response) {
	t.stallReason = ""
	if a.Err != "" || a.Migration == nil {
		e.backOff(&t.poller, a.Leader)
		return
	}
	if a.Migration.ExceededLimit != "" {
		t.stallReason = placement.CancelNoCapacity.With("shard %d has reached its limit %s",
			t.other, a.Migration.ExceededLimit)
	}
	if t.status == nil {
		t.recordedAt = e.in.Now // delay the first RecordMigration, so that a short migration needs only one
	}
	if a.Migration.NamesMoved != t.status.GetNamesMoved() || a.Migration.Chunks > t.mostChunks {
		t.mostChunks = a.Migration.Chunks
	}
	t.inFlight, t.failures, t.status, t.leader = 0, 0, a.Migration, a.Migration.LeaderNode
	moved := a.Migration.NamesMoved + uint64(t.mostChunks)
	t.noteProgress(e.in.Now, t.reached[0], moved)
	t.converges = t.converges || moved > 0
	switch {
	case a.Migration.Completed:
		t.due = e.in.Now
	case a.Migration.BlockedOn != "":
		t.due = e.in.Now + slowPollInterval
		e.reportStatus(&t.poller, StepBlocked+": "+a.Migration.BlockedOn)
	default:
		t.due = e.in.Now + migrationPollInterval
	}
}

// recordMoved proposes a RecordMigration with the source's progress if one is due, and reports whether the
// source has finished the migration.
func (e *Executor) recordMoved(t *migration, mig *placementv1.Migration) bool {
	if t.status == nil {
		return false
	}
	if _, proposed := e.proposals[t.recordID]; proposed {
		return t.status.Completed
	}
	batch, all := unrecorded(e.in.Map, mig, t.status.Moved)
	if !t.status.Completed && (len(batch) == 0 || e.in.Now < t.recordedAt+recordInterval) {
		return false
	}
	c := &placementv1.RecordMigrationCommand{Migration: mig.Id, Moved: batch, Completed: t.status.Completed && all}
	t.recordedAt = e.in.Now
	t.recordID = e.propose(c, proposal{shard: t.shard})
	if c.Completed {
		t.due = e.in.Now + slowPollInterval
		e.reportEnd(&t.poller, mig.CancelReason)
	}
	return t.status.Completed
}

// unrecorded returns the selectors that have migrated but that the map does not show at the destination yet,
// as many as fit in one command. The second result is false if some did not fit.
func unrecorded(
	m *placementv1.Map, mig *placementv1.Migration, moved []*placementv1.Selector,
) (batch []*placementv1.Selector, all bool) {
	destOwns := placement.Selectors(placement.ShardByID(m, mig.ToShard))
	left := slices.DeleteFunc(placement.DecodeSelectors(moved), func(s shard.Selector) bool {
		return shard.Covers(destOwns, s)
	})
	batch = placement.FitInCommand(left)
	return batch, len(batch) == len(left)
}
