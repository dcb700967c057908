//go:build mutants

package core

// Known bugs, off until switched on.
var (
	mutantStaleUnchanged  bool
	mutantLeaseFromAck    bool
	mutantCreditBySilence bool
	mutantEndedOnItsWay   bool
)

// Mutants are the switches by name. Test builds only.
var Mutants = map[string]*bool{
	"unchanged acknowledgement refers to a stale list": &mutantStaleUnchanged,
	"lease counted from the acknowledgement":           &mutantLeaseFromAck,
	"acknowledgement that credits by silence":          &mutantCreditBySilence,
	"wait called over while its name is on its way":    &mutantEndedOnItsWay,
}
