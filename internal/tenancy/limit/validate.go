package limit

import (
	"errors"
	"fmt"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// MaxLimits bounds the limits of a cluster.
const MaxLimits = 8192

// Stem returns a pattern without its final *. A verb on the stem covers all names that the pattern matches.
func Stem(pattern string) string { return strings.TrimSuffix(pattern, "*") }

// PatternRule returns the rule that a pattern violates, as the predicate of a sentence, or "" if the pattern is valid.
func PatternRule(pattern string) string {
	if bad, ok := errors.AsType[*shard.RuleError](shard.ValidateName(pattern)); ok {
		return bad.Rule
	}
	switch {
	case strings.Contains(Stem(pattern), "*"):
		return "must be a lock's name, or a prefix followed by a single * at the end"
	case lockv1.CheckNotHandle(pattern) != nil:
		return "must not be the handle of a reservation"
	}
	return ""
}

// PermitsRule is like PatternRule for the value of a limit.
func PermitsRule(permits int64) string {
	if permits < 0 || permits > lockv1.MaxPermits {
		return fmt.Sprintf("must be 0 to %d", lockv1.MaxPermits)
	}
	return ""
}
