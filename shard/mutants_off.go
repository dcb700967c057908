//go:build !mutants

package shard

// Mutants are deliberate bugs that the simulator must detect. In normal builds they are constant and compiled
// out.
const (
	mutantRebuiltToken       = false
	mutantNoDedup            = false
	mutantCancelLoses        = false
	mutantDeadWaiter         = false
	mutantForgetfulSnapshot  = false
	mutantReusedRegistration = false
	mutantWaitOverFrees      = false
	mutantOldStreamGen       = false
	mutantUnseenCancel       = false
	mutantMixedRequests      = false
	mutantFrozenExpiry       = false
	mutantStaleCounter       = false
	mutantFrozenTwice        = false
	mutantOverwritingImport  = false
	mutantLatePurge          = false
	mutantStaleDeactivation  = false
	mutantUncollectedGrant   = false
)

func (*Machine) freezeAnew()                  {}
func (*Machine) purgeAgain(h *Migration) bool { return false }
