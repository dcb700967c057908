// Package limit matches the names of counted locks against the limits in the cluster's settings. See
// docs/internals/limits.md.
package limit

import (
	"maps"
	"slices"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Version is the cluster version that introduced limits as settings.
const Version = 3

// Table is an immutable index of limits. A nil Table has no limits.
type Table struct {
	exact    map[string]*lockv1.LimitSetting
	prefixes []string               // of the patterns with a *, sorted
	byPrefix []*lockv1.LimitSetting // parallel to prefixes
}

// NewTable indexes limits with valid and distinct patterns, which the caller must not modify afterwards.
func NewTable(limits []*lockv1.LimitSetting) *Table {
	if len(limits) == 0 {
		return nil
	}
	t := &Table{exact: map[string]*lockv1.LimitSetting{}}
	wildcards := map[string]*lockv1.LimitSetting{}
	for _, l := range limits {
		if prefix, wildcard := strings.CutSuffix(l.Pattern, "*"); wildcard {
			wildcards[prefix] = l
		} else {
			t.exact[l.Pattern] = l
		}
	}
	t.prefixes = slices.Sorted(maps.Keys(wildcards))
	for _, prefix := range t.prefixes {
		t.byPrefix = append(t.byPrefix, wildcards[prefix])
	}
	return t
}

// Lookup returns the limit of a lock, or nil. The caller must not modify the result.
func (t *Table) Lookup(name string) *lockv1.LimitSetting {
	if t == nil {
		return nil
	}
	if l := t.exact[name]; l != nil || SkippedByPatterns(name) {
		return l
	}
	return t.longestPrefix(name)
}

// Covering returns the most specific limit that matches all names of a pattern, or nil. That can be the limit with the
// pattern itself.
func (t *Table) Covering(pattern string) *lockv1.LimitSetting {
	if prefix, wildcard := strings.CutSuffix(pattern, "*"); wildcard && t != nil {
		return t.longestPrefix(prefix)
	}
	return t.Lookup(pattern)
}

func (t *Table) longestPrefix(name string) *lockv1.LimitSetting {
	for i := range shard.MatchPrefixes(t.prefixes, name) {
		return t.byPrefix[i]
	}
	return nil
}

// SkippedByPatterns reports whether a name has the form of a semaphore that an SDK uses for its own coordination: the
// members of a group, or a pool of version 0.2.0. The limit of such a semaphore is the size of the group or pool.
func SkippedByPatterns(name string) bool {
	const marker, digits = "#pool-", 16
	if i := len(name) - digits; i >= 0 && strings.HasSuffix(name[:i], marker) {
		return strings.Trim(name[i:], "0123456789abcdef") == ""
	}
	return strings.HasSuffix(name, "/members")
}
