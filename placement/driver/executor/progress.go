package executor

import (
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// Steps of operators and migrations. Their text is stable, so scripts and alerts may match it.
const (
	StepPending     = "waiting to start"
	StepQueryLeader = "contacting the shard leader"
	StepRetryLeader = "retrying after no response from the shard leader"
	StepPaused      = "suspended while the balancer is paused"
	StepBlocked     = "blocked at the shard leader"
	StepFinish      = "recording completion in the placement map"

	StepAddLearners    = "adding learners"
	StepCatchUp        = "waiting for learners to catch up"
	StepWaitForQuorum  = "waiting for a quorum of the new configuration to be up"
	StepTransferLeader = "transferring leadership off the replica being removed"
	StepChangeVoters   = "changing voters"
	StepRemoveReplicas = "removing replicas"

	StepUpReplicate = "adding replicas to the destination shard"
	StepAwaitMap    = "waiting for a majority of both shards' nodes to receive the placement map"
	StepRecover     = "waiting for the other shard to report its names before a recovery"
	StepMigrate     = "migrating locks"
	StepCancel      = "resolving in-flight locks after cancellation"
)

// Transfers returns a copy of the leadership transfers in flight.
func (e *Executor) Transfers() []planner.Transfer {
	out := make([]planner.Transfer, len(e.transfers))
	for i, t := range e.transfers {
		out[i] = t.Transfer
	}
	return out
}

// OperatorStatus returns the status of an operator that is listed in the map. Its step is one of the Step constants,
// optionally followed by ": " and details.
func (e *Executor) OperatorStatus(
	now time.Duration, m *placementv1.Map, o *placementv1.Operator,
) *placementv1.OperatorStatus {
	s, t := placement.ShardByID(m, o.Shard), e.tasks[o.Shard]
	st := &placementv1.OperatorStatus{
		Operator: o, FromNodes: placement.NodesOf(s, o.OldReplicas), ToNodes: placement.NodesOf(s, o.NewReplicas),
		Step: StepPending,
	}
	if t == nil || t.operator != o.Id {
		return st
	}
	st.Step, st.StalledMs = t.step(m, o), t.stalledMS(now)
	var match uint64 // of the slowest new replica
	for _, id := range o.NewReplicas {
		if r := memberOf(t.group, id); r != nil && (match == 0 || r.Match < match) {
			match, st.LagEntries = r.Match, r.LagEntries
		}
	}
	st.CaughtUpPercent = uint32(100 * float64(match) / float64(max(match+st.LagEntries, 1)))
	return st
}

func (q *poller) stalledMS(now time.Duration) uint64 {
	return uint64(max(now-q.progressed, 0).Milliseconds())
}

func (t *task) step(m *placementv1.Map, o *placementv1.Operator) string {
	switch {
	case t.transferee != 0:
		return StepTransferLeader + ": to " + placement.NodeName(m, t.transferee)
	case t.group == nil && t.failures > 0:
		return StepRetryLeader
	case t.group == nil:
		return StepQueryLeader
	case t.paused(m, o):
		return StepPaused + ": paused by " + placement.PausedBy(m)
	case t.group.Joint:
		return StepChangeVoters
	}
	switch n := nextStep(t.group, targetConfigOf(placement.ShardByID(m, t.shard), o, t.group)); {
	case n.transfer:
		return StepTransferLeader
	case n.blocked != "":
		return n.blocked
	case n.done:
		return StepFinish
	case len(n.members) > len(t.group.Members):
		return StepAddLearners
	case len(n.members) < len(t.group.Members):
		return StepRemoveReplicas
	}
	return StepChangeVoters
}

// MigrationStatus is like OperatorStatus for a migration.
func (e *Executor) MigrationStatus(
	now time.Duration, m *placementv1.Map, mig *placementv1.Migration,
) *placementv1.MigrationStatus {
	t := e.migrations[mig.Id]
	if t == nil {
		return &placementv1.MigrationStatus{Migration: mig, Step: StepPending}
	}
	return &placementv1.MigrationStatus{
		Migration: mig, Step: t.step(m, mig), StalledMs: t.stalledMS(now),
		NamesMoved: t.status.GetNamesMoved(), NamesFound: t.status.GetNames(),
	}
}

func (t *migration) step(m *placementv1.Map, mig *placementv1.Migration) string {
	has, wants := placement.DestinationVoters(m, mig)
	switch grows := mig.CancelReason == "" && t.status == nil && has < wants && !hasMigratedNames(m, mig); {
	case t.status.GetCompleted():
		return StepFinish
	case grows && mig.Actor == "" && placement.PausedBy(m) != "":
		return StepPaused + ": paused by " + placement.PausedBy(m)
	case grows:
		return fmt.Sprintf("%s: shard %d has %d of %d", StepUpReplicate, mig.ToShard, has, wants)
	case mig.RecoveringShard != 0:
		return fmt.Sprintf("%s: shard %d waits for shard %d", StepRecover, t.other, t.shard)
	case t.failures > 0:
		return StepRetryLeader
	case mig.CancelReason != "":
		return StepCancel
	case t.sentAt == 0:
		return StepAwaitMap
	case t.status == nil:
		return StepQueryLeader
	case t.status.BlockedOn != "":
		return StepBlocked + ": " + t.status.BlockedOn
	}
	return StepMigrate
}
