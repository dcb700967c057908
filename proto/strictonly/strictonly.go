// Package strictonly matches lock names against strict-only patterns, which bar names from the fast tier. Gateways and
// the SDK share the package, so that both reject the same names with the same error.
//
// A pattern matches a whole name. The only special character is *, which matches any bytes, including slashes.
package strictonly

import (
	"fmt"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// Check returns the rejection of a fast acquire of name, or nil if no pattern matches.
func Check(patterns []string, name string) *lockv1.Failure {
	for _, pattern := range patterns {
		if Match(pattern, name) {
			return rejection(pattern)
		}
	}
	return nil
}

func rejection(pattern string) *lockv1.Failure {
	rule := fmt.Sprintf("must be strict for names that match the strict-only pattern %q", pattern)
	return &lockv1.Failure{
		Code:    int32(codes.FailedPrecondition),
		Message: "tier " + rule,
		Detail:  &lockv1.ErrorDetail{Reason: reason.StrictOnly, Field: "tier", Rule: rule},
	}
}

// Match reports whether pattern matches name. It does not backtrack or allocate.
func Match(pattern, name string) bool {
	literal, pattern, wildcard := strings.Cut(pattern, "*")
	if !wildcard {
		return name == literal
	}
	name, ok := strings.CutPrefix(name, literal)
	for ok {
		if literal, pattern, wildcard = strings.Cut(pattern, "*"); !wildcard {
			return strings.HasSuffix(name, literal)
		}
		// The leftmost occurrence leaves the longest remainder for the rest of the pattern.
		_, name, ok = strings.Cut(name, literal)
	}
	return false
}
