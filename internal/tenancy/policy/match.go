package policy

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// match assigns an identity to the certificates or JWTs with a matching name or claim.
type match struct {
	identity *Identity
	source
	pattern string
}

// source is the claim of an issuer that a pattern applies to. The zero value stands for the SANs of certificates.
type source struct{ issuer, claim string }

func claimSource(c *placementv1.ClaimMatch) source {
	return source{c.GetIssuer(), cmp.Or(c.GetClaim(), "sub")}
}

// noMatch is greater than every position, so the minimum of several positions is the first match.
const noMatch = math.MaxInt

// patternIndex maps a value to the position of the first pattern that matches it.
type patternIndex struct {
	exact, wildcards map[string]int // positions, by the pattern without its *
	prefixes         []string       // the sorted keys of wildcards
}

func indexPatterns(list []match) map[source]*patternIndex {
	indexes := map[source]*patternIndex{}
	for i, m := range slices.Backward(list) { // so that the first of equal patterns remains
		x := indexes[m.source]
		if x == nil {
			x = &patternIndex{exact: map[string]int{}, wildcards: map[string]int{}}
			indexes[m.source] = x
		}
		if prefix, wildcard := strings.CutSuffix(m.pattern, "*"); wildcard {
			x.wildcards[prefix] = i
		} else {
			x.exact[m.pattern] = i
		}
	}
	for _, x := range indexes {
		x.prefixes = slices.Sorted(maps.Keys(x.wildcards))
	}
	return indexes
}

// first returns the position of the first pattern that matches value, or noMatch. x may be nil.
func (x *patternIndex) first(value string) int {
	if x == nil {
		return noMatch
	}
	first, ok := x.exact[value]
	if !ok {
		first = noMatch
	}
	for i := range shard.MatchPrefixes(x.prefixes, value) {
		first = min(first, x.wildcards[x.prefixes[i]])
	}
	return first
}

// ByCertificate returns the first identity that matches one of a verified certificate's SANs, and that SAN. It returns
// nil if there is none.
func (p *Policy) ByCertificate(sans []string) (id *Identity, san string) {
	x, first := p.indexes[source{}], noMatch
	for _, s := range sans {
		if i := x.first(s); i < first {
			first, id, san = i, p.matches[i].identity, s
		}
	}
	return id, san
}

// ByClaims returns the first identity that matches a verified JWT of the named issuer, or nil. claims is the decoded
// JSON payload. The email claim counts only if email_verified is true, because some issuers let users choose it.
func (p *Policy) ByClaims(issuer string, claims map[string]any) *Identity {
	return p.byClaims(issuer, claims, claims["email_verified"] == true)
}

func (p *Policy) byClaims(issuer string, claims map[string]any, emailCounts bool) *Identity {
	first := noMatch
	for claim, value := range claims {
		x := p.indexes[source{issuer, claim}]
		// No pattern has a claim without a name, and such a claim must not be taken for a SAN.
		if x == nil || claim == "" || claim == "email" && !emailCounts {
			continue
		}
		values, isList := value.([]any)
		if !isList {
			values = []any{value}
		}
		for _, v := range values {
			if s, ok := v.(string); ok {
				first = min(first, x.first(s))
			}
		}
	}
	if first == noMatch {
		return nil
	}
	return p.matches[first].identity
}
