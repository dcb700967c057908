package executor

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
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

// Progress is the status of an operator or migration, for display.
type Progress struct {
	// Step is one of the Step constants, optionally followed by ": " and details.
	Step string
	// Match and Lag are the match index and the lag, in entries, of an operator's slowest new replica.
	Match, Lag uint64
	// NamesMoved counts the locks that the source's current leader has migrated, out of an estimated
	// NamesTotal.
	NamesMoved, NamesTotal uint64
}

// Transfers returns a copy of the leadership transfers in flight.
func (e *Executor) Transfers() []planner.Transfer {
	out := make([]planner.Transfer, len(e.transfers))
	for i, t := range e.transfers {
		out[i] = t.Transfer
	}
	return out
}

// Progress returns the status of an operator that is listed in the map.
func (e *Executor) Progress(m *placementv1.Map, o *placementv1.Operator) Progress {
	t := e.tasks[o.Shard]
	switch {
	case t == nil || t.operator != o.Id:
		return Progress{Step: StepPending}
	case t.transferee != 0:
		return Progress{Step: StepTransferLeader + ": to " + placement.NodeName(m, t.transferee)}
	case t.group == nil && t.failures > 0:
		return Progress{Step: StepRetryLeader}
	case t.group == nil:
		return Progress{Step: StepQueryLeader}
	}
	var p Progress
	for _, id := range o.NewReplicas {
		if r := t.group.member(id); r != nil && (p.Match == 0 || r.Match < p.Match) {
			p.Match, p.Lag = r.Match, r.Lag
		}
	}
	if b := placement.BalanceOf(m); o.Actor == "" && o.CancelReason == "" && b.PausedBy != "" &&
		!votersChanged(o, t.group) {
		p.Step = StepPaused + ": paused by " + b.PausedBy
		return p
	}
	switch n := nextStep(t.group, targetConfigOf(placement.ShardByID(m, t.shard), o, t.group)); {
	case t.group.Joint:
		p.Step = StepChangeVoters
	case n.transfer:
		p.Step = StepTransferLeader
	case n.blocked != "":
		p.Step = n.blocked
	case n.done:
		p.Step = StepFinish
	case len(n.members) > len(t.group.Members):
		p.Step = StepAddLearners
	case len(n.members) < len(t.group.Members):
		p.Step = StepRemoveReplicas
	default:
		p.Step = StepChangeVoters
	}
	return p
}

// MigrationProgress returns the status of a migration that is listed in the map.
func (e *Executor) MigrationProgress(m *placementv1.Map, mig *placementv1.Migration) Progress {
	t := e.migrations[mig.Id]
	if t == nil {
		return Progress{Step: StepPending}
	}
	var p Progress
	if t.status != nil {
		p.NamesMoved, p.NamesTotal = t.status.NamesMoved, t.status.NamesTotal
	}
	has, wants := placement.DestinationVoters(m, mig)
	grows := mig.CancelReason == "" && t.status == nil && has < wants && !hasMigratedNames(m, mig)
	switch b := placement.BalanceOf(m); {
	case t.status != nil && t.status.Completed:
		p.Step = StepFinish
	case grows && mig.Actor == "" && b.PausedBy != "":
		p.Step = StepPaused + ": paused by " + b.PausedBy
	case grows:
		p.Step = fmt.Sprintf("%s: shard %d has %d of %d", StepUpReplicate, mig.ToShard, has, wants)
	case mig.RecoveringShard != 0:
		p.Step = fmt.Sprintf("%s: shard %d waits for shard %d", StepRecover, t.other, t.shard)
	case t.failures > 0:
		p.Step = StepRetryLeader
	case mig.CancelReason != "":
		p.Step = StepCancel
	case t.sentAt == 0:
		p.Step = StepAwaitMap
	case t.status == nil:
		p.Step = StepQueryLeader
	case t.status.BlockedOn != "":
		p.Step = StepBlocked + ": " + t.status.BlockedOn
	default:
		p.Step = StepMigrate
	}
	return p
}
