//go:build mutants

package worker

import (
	"time"

	"github.com/mortise-lock/mortise/node/lease"
	"github.com/mortise-lock/mortise/shard"
)

// Deliberate bugs, off until switched on.
var (
	mutantDeltaWithoutScope bool
	mutantRaisedAfterRecord bool
	mutantIdleAfterAcquire  bool
	mutantIdleAfterImport   bool
	mutantUnchangedEpoch    bool

	mutantAnswerEarly          bool
	mutantForgottenVote        bool
	mutantFormerLeases         bool
	mutantUnconfirmedAck       bool
	mutantEarlyAck             bool
	mutantStaleLeaseCheckpoint bool
	mutantOldMembers           bool
	mutantLateMembers          bool
	mutantAckInTransit         bool
	mutantEarlyUnfreeze        bool
	mutantFrozenTwice          bool
	mutantEarlyOwner           bool
	mutantLatePurge            bool
	mutantEndedInMigration     bool
)

// Mutants are the switches by name. Test builds only.
var Mutants = map[string]*bool{
	"inventory delta omits departed holds":               &mutantDeltaWithoutScope,
	"acquire raises a deadline that a transfer recorded": &mutantRaisedAfterRecord,
	"acquire leaves its registration idle":               &mutantIdleAfterAcquire,
	"import leaves its registration idle":                &mutantIdleAfterImport,
	"renewal reported unchanged despite a new epoch":     &mutantUnchangedEpoch,

	"answer before sync":                                          &mutantAnswerEarly,
	"forgotten vote":                                              &mutantForgottenVote,
	"expiry by a deposed leader":                                  &mutantFormerLeases,
	"renewal acknowledged without confirmation":                   &mutantUnconfirmedAck,
	"acknowledgement before the leader's own first entry applied": &mutantEarlyAck,
	"handed-over deadlines used after a failed transfer":          &mutantStaleLeaseCheckpoint,
	"removed replica whose vote still counts":                     &mutantOldMembers,
	"base with members newer than its index":                      &mutantLateMembers,
	"renewal acknowledged for names in transit":                   &mutantAckInTransit,
	"call-off while names are taken in":                           &mutantEarlyUnfreeze,
	"overlapping selectors frozen twice":                          &mutantFrozenTwice,
	"ownership checked before the read index applied":             &mutantEarlyOwner,
	"late purge after names came back":                            &mutantLatePurge,
	"wait called over while its name is on its way":               &mutantEndedInMigration,
}

// formerLeases keeps the lease table of an earlier term, for mutantFormerLeases.
type formerLeases struct{ t *lease.Table }

func (f *formerLeases) keep(t *lease.Table) { f.t = t }
func (f *formerLeases) table() *lease.Table { return f.t }

// repeatedPurge keeps reproposing the last Purge, for mutantLatePurge.
type repeatedPurge struct {
	h  *shard.Migration
	at Time
}

func (p *repeatedPurge) keep(h *shard.Migration, now Time) {
	if mutantLatePurge {
		p.h, p.at = h, now+Time(3*time.Second)
	}
}

func (p *repeatedPurge) due(now Time) *shard.Migration {
	if p.h == nil || now < p.at {
		return nil
	}
	return new(*p.h)
}
