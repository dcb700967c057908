//go:build mutants

package core

// Mutant switches, off by default.
var (
	mutantStaleUnchanged  bool
	mutantLeaseFromAck    bool
	mutantCreditBySilence bool
	mutantEndedOnItsWay   bool
)

// Mutants maps each mutant's name to its switch.
var Mutants = map[string]*bool{
	"unchanged acknowledgement refers to a stale list": &mutantStaleUnchanged,
	"lease counted from the acknowledgement":           &mutantLeaseFromAck,
	"acknowledgement that credits by silence":          &mutantCreditBySilence,
	"wait called over while its name is on its way":    &mutantEndedOnItsWay,
}
