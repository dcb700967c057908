//go:build !mutants

package shard

// Known bugs that test builds can switch on, one at a time, to prove that the
// simulator finds them (ops/test/sim). Here they are off, and the compiler drops them.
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
