//go:build mutants

package core

var (
	mutantInactiveLink     bool
	mutantIgnoredMigration bool
	mutantPartialRenewal   bool
	mutantWaitRenewsHolds  bool
	mutantSkippedCollect   bool
)

// Mutants are the switches of known bugs, by name. Test builds only.
var Mutants = map[string]*bool{
	"unary grant without an active link":         &mutantInactiveLink,
	"unary renewal that ignores migrations":      &mutantIgnoredMigration,
	"unary renewal without all shards":           &mutantPartialRenewal,
	"unary wait that renews the session's holds": &mutantWaitRenewsHolds,
	"unary grant returned without collecting it": &mutantSkippedCollect,
}
