//go:build !mutants

package core

// Mutants are deliberate bugs that the simulator (ops/test/sim) must detect. Normal builds compile them out.
const (
	mutantStaleUnchanged  = false
	mutantLeaseFromAck    = false
	mutantCreditBySilence = false
	mutantEndedOnItsWay   = false
)
