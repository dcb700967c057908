//go:build !mutants

package core

// Known bugs that the build tag "mutants" makes switchable, to prove that the simulator finds them.
const (
	mutantInactiveLink     = false
	mutantIgnoredMigration = false
	mutantPartialRenewal   = false
	mutantWaitRenewsHolds  = false
	mutantSkippedCollect   = false
)
