//go:build !mutants

package worker

import (
	"github.com/mortise-lock/mortise/node/lease"
	"github.com/mortise-lock/mortise/shard"
)

// Deliberate bugs that test builds can switch on, one at a time, to prove that the
// simulator finds them (ops/test/sim). Here they are off, and the compiler drops them.
const (
	mutantDeltaWithoutScope = false
	mutantRaisedAfterRecord = false
	mutantIdleAfterAcquire  = false
	mutantIdleAfterImport   = false
	mutantUnchangedEpoch    = false

	mutantAnswerEarly          = false
	mutantForgottenVote        = false
	mutantFormerLeases         = false
	mutantUnconfirmedAck       = false
	mutantEarlyAck             = false
	mutantStaleLeaseCheckpoint = false
	mutantOldMembers           = false
	mutantLateMembers          = false
	mutantAckInTransit         = false
	mutantEarlyUnfreeze        = false
	mutantFrozenTwice          = false
	mutantEarlyOwner           = false
	mutantEndedInMigration     = false
)

// formerLeases is a no-op without mutants.
type formerLeases struct{}

func (formerLeases) keep(*lease.Table)   {}
func (formerLeases) table() *lease.Table { return nil }

// repeatedPurge is a no-op without mutants.
type repeatedPurge struct{}

func (repeatedPurge) keep(*shard.Migration, Time) {}
func (repeatedPurge) due(Time) *shard.Migration   { return nil }
