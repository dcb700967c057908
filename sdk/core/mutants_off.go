//go:build !mutants

package core

// Known bugs that test builds can switch on, one at a time, to prove that the
// simulator finds them (ops/test/sim). Here they are off, and the compiler drops them.
const (
	mutantStaleUnchanged  = false
	mutantLeaseFromAck    = false
	mutantCreditBySilence = false
	mutantEndedOnItsWay   = false
)
