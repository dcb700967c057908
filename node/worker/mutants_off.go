//go:build !mutants

package worker

import (
	"github.com/mortise-lock/mortise/node/lease"
	"github.com/mortise-lock/mortise/shard"
)

// Known bugs that test builds can switch on, one at a time, to prove that the
// simulator finds them (ops/test/sim). Here they are off, and the compiler drops them.
const (
	mutantDeltaWithoutScope = false
	mutantRaisedAfterRecord = false
	mutantIdleAfterAcquire  = false
	mutantIdleAfterImport   = false
	mutantUnchangedEpoch    = false

	mutantAnswerEarly          = false
	mutantForgottenVote        = false
	mutantOldOffice            = false
	mutantUnconfirmedAck       = false
	mutantEarlyAck             = false
	mutantStaleLeaseCheckpoint = false
	mutantOldMembers           = false
	mutantLateMembers          = false
	mutantAckInTransit         = false
	mutantHastyCallOff         = false
	mutantFrozenTwice          = false
	mutantEarlyOwner           = false
	mutantEndedOnItsWay        = false
)

// formerOffice keeps nothing of a lost office.
type formerOffice struct{}

func (formerOffice) keep(*lease.Table)   {}
func (formerOffice) table() *lease.Table { return nil }

// repeatedPurge repeats nothing.
type repeatedPurge struct{}

func (repeatedPurge) keep(*shard.Migration, Time) {}
func (repeatedPurge) due(Time) *shard.Migration   { return nil }
