package strictonly

import (
	"maps"
	"slices"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Index checks names against many patterns. It tries only the patterns whose head, the text before the first *, is a
// prefix of the name. An Index is immutable. The zero value has no patterns.
type Index struct {
	patterns []string
	heads    []string // sorted and distinct
	groups   []group  // parallel to heads
}

// group is the patterns with one head.
type group struct {
	positions []int // in Index.patterns, ascending
	parent    int   // the group of the longest head that is a proper prefix of this head, or -1
}

// NewIndex indexes patterns, which the caller must not modify afterwards.
func NewIndex(patterns []string) Index {
	byHead := map[string][]int{}
	for i, pattern := range patterns {
		head, _, _ := strings.Cut(pattern, "*")
		byHead[head] = append(byHead[head], i)
	}
	x := Index{patterns, slices.Sorted(maps.Keys(byHead)), make([]group, len(byHead))}
	for i, head := range x.heads {
		x.groups[i] = group{byHead[head], x.longestPrefix(i-1, head)}
	}
	return x
}

// longestPrefix returns the group of the longest head that is a prefix of s, or -1. last is the last group whose head
// does not sort after s. Every head that is a prefix of s is also a prefix of that group's head.
func (x *Index) longestPrefix(last int, s string) int {
	for last >= 0 && !strings.HasPrefix(s, x.heads[last]) {
		last = x.groups[last].parent
	}
	return last
}

// Patterns returns the argument of NewIndex.
func (x *Index) Patterns() []string { return x.patterns }

// Check has the same result as the function [Check].
func (x *Index) Check(name string) *lockv1.Failure {
	last, found := slices.BinarySearch(x.heads, name)
	if !found {
		last--
	}
	first := len(x.patterns)
	for g := x.longestPrefix(last, name); g >= 0; g = x.groups[g].parent {
		for _, i := range x.groups[g].positions {
			if i < first && Match(x.patterns[i], name) {
				first = i
			}
		}
	}
	if first == len(x.patterns) {
		return nil
	}
	return rejection(x.patterns[first])
}
