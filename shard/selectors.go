package shard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// This file implements set operations on selectors. They are conservative: an intersection or difference
// counts as non-empty even if it contains no valid lock name. At worst, this rejects a migration that would
// have been safe.

// MaxSelector is the maximum total size of a selector's prefixes in bytes.
const MaxSelector = 16 << 10

// Validate returns a *RuleError if s is malformed or larger than MaxSelector.
func (s Selector) Validate() error {
	n := len(s.Prefix)
	for _, x := range s.Excluded {
		n += len(x) + 1
	}
	if n > MaxSelector {
		return &RuleError{
			Field: "selector", Rule: fmt.Sprintf("prefixes must total at most %d bytes", MaxSelector),
			Got: fmt.Sprintf("%d bytes", n),
		}
	}
	return s.wellFormed()
}

// wellFormed is Validate without the size limit.
func (s *Selector) wellFormed() error {
	if s.HashFirst > s.HashLast {
		return &RuleError{
			Field: "selector", Rule: "hash_first must not be above hash_last",
			Got: fmt.Sprintf("%#x and %#x", s.HashFirst, s.HashLast),
		}
	}
	for _, x := range s.Excluded {
		if len(x) <= len(s.Prefix) || !strings.HasPrefix(x, s.Prefix) {
			return &RuleError{
				Field: "selector", Rule: "excluded prefixes must be longer than its prefix and begin with it",
				Got: fmt.Sprintf("%.64q", x),
			}
		}
	}
	return nil
}

// hasPrefix is strings.HasPrefix for both strings and bytes.
func hasPrefix[N string | []byte](name N, prefix string) bool {
	return len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix
}

// matchesPrefixes reports whether name is in s, ignoring the hash range.
func matchesPrefixes[N string | []byte](s *Selector, name N) bool {
	if !hasPrefix(name, s.Prefix) {
		return false
	}
	for _, x := range s.Excluded {
		if hasPrefix(name, x) {
			return false
		}
	}
	return true
}

// clone returns a deep copy in canonical form: Excluded is sorted and has no redundant prefix.
func (s Selector) clone() Selector {
	s.Prefix = strings.Clone(s.Prefix)
	in := s.Excluded
	s.Excluded = nil
	for _, x := range slices.Sorted(slices.Values(in)) {
		if n := len(s.Excluded); n == 0 || !hasPrefix(x, s.Excluded[n-1]) {
			s.Excluded = append(s.Excluded, strings.Clone(x))
		}
	}
	return s
}

func (s *Selector) equal(o *Selector) bool {
	return s.Prefix == o.Prefix && s.HashFirst == o.HashFirst && s.HashLast == o.HashLast &&
		slices.Equal(s.Excluded, o.Excluded)
}

// Overlaps reports whether s and o may have a name in common.
func (s Selector) Overlaps(o Selector) bool {
	if s.HashLast < o.HashFirst || o.HashLast < s.HashFirst {
		return false
	}
	p := s.Prefix
	if len(o.Prefix) > len(p) {
		p = o.Prefix
	}
	return matchesPrefixes(&s, p) && matchesPrefixes(&o, p)
}

// Intersect returns the intersection of s and o, or false if it is empty.
func (s Selector) Intersect(o Selector) (Selector, bool) {
	if !s.Overlaps(o) {
		return Selector{}, false
	}
	if len(o.Prefix) > len(s.Prefix) {
		s, o = o, s
	}
	s.HashFirst, s.HashLast = max(s.HashFirst, o.HashFirst), min(s.HashLast, o.HashLast)
	s.Excluded = slices.Clone(s.Excluded)
	for _, x := range o.Excluded {
		if hasPrefix(x, s.Prefix) {
			s.Excluded = append(s.Excluded, x)
		}
	}
	return s.clone(), true
}

// subtract returns s minus o as disjoint selectors.
func (s Selector) subtract(o Selector) []Selector {
	if !s.Overlaps(o) {
		return []Selector{s}
	}
	var out []Selector
	if s.HashFirst < o.HashFirst {
		low := s
		low.HashLast = o.HashFirst - 1
		out = append(out, low)
	}
	if s.HashLast > o.HashLast {
		high := s
		high.HashFirst = o.HashLast + 1
		out = append(out, high)
	}
	s.HashFirst, s.HashLast = max(s.HashFirst, o.HashFirst), min(s.HashLast, o.HashLast)
	if len(o.Prefix) > len(s.Prefix) {
		around := s
		around.Excluded = append(slices.Clone(s.Excluded), o.Prefix)
		out = append(out, around.clone())
	}
	for _, x := range o.clone().Excluded {
		if !hasPrefix(x, s.Prefix) || !matchesPrefixes(&s, x) {
			continue
		}
		within := Selector{Prefix: x, HashFirst: s.HashFirst, HashLast: s.HashLast}
		for _, y := range s.Excluded {
			if hasPrefix(y, x) {
				within.Excluded = append(within.Excluded, y)
			}
		}
		out = append(out, within.clone())
	}
	return out
}

// join returns the union of two disjoint selectors, or false if one selector cannot express it.
func (s *Selector) join(o *Selector) (Selector, bool) {
	if s.Prefix == o.Prefix && slices.Equal(s.Excluded, o.Excluded) {
		if o.HashFirst > s.HashLast && o.HashFirst-1 == s.HashLast {
			return Selector{s.Prefix, s.Excluded, s.HashFirst, o.HashLast}, true
		}
		if s.HashFirst > o.HashLast && s.HashFirst-1 == o.HashLast {
			return Selector{s.Prefix, s.Excluded, o.HashFirst, s.HashLast}, true
		}
	}
	if s.HashFirst != o.HashFirst || s.HashLast != o.HashLast {
		return Selector{}, false
	}
	if len(s.Prefix) > len(o.Prefix) {
		s, o = o, s
	}
	i := slices.Index(s.Excluded, o.Prefix)
	if i < 0 {
		return Selector{}, false
	}
	u := *s
	u.Excluded = append(slices.Delete(slices.Clone(s.Excluded), i, i+1), o.Excluded...)
	return u.clone(), true
}

// With returns the union of list and s, which must be disjoint, merging selectors where possible. It does not
// modify list.
func With(list []Selector, s Selector) []Selector {
	s = s.clone()
	list = slices.Clone(list)
	for i := 0; i < len(list); {
		if u, ok := list[i].join(&s); ok {
			s, list, i = u, slices.Delete(list, i, i+1), 0
			continue
		}
		i++
	}
	list = append(list, s)
	slices.SortFunc(list, func(a, b Selector) int {
		return cmp.Or(cmp.Compare(a.Prefix, b.Prefix), cmp.Compare(a.HashFirst, b.HashFirst))
	})
	return list
}

// Without returns list minus s. It does not modify list.
func Without(list []Selector, s Selector) []Selector {
	var out []Selector
	for _, o := range list {
		if !o.Overlaps(s) {
			out = With(out, o)
			continue
		}
		for _, rest := range o.subtract(s) {
			out = With(out, rest)
		}
	}
	return out
}

// Covers reports whether every name in s belongs to some selector in the list.
func Covers(list []Selector, s Selector) bool {
	rest := []Selector{s}
	for _, o := range list {
		var next []Selector
		for _, r := range rest {
			next = append(next, r.subtract(o)...)
		}
		rest = next
	}
	return len(rest) == 0
}

// WithoutAll returns list minus all selectors in less. It modifies neither.
func WithoutAll(list, less []Selector) []Selector {
	for _, s := range less {
		list = Without(list, s)
	}
	return list
}

// isCanonical reports whether s is valid and in the canonical form that clone produces.
func (s *Selector) isCanonical() bool {
	n := s.clone()
	return s.Validate() == nil && n.equal(s)
}
