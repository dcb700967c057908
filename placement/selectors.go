package placement

import (
	"math"
	"unicode/utf8"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Selectors returns the names that s owns.
func Selectors(s *placementv1.Shard) []shard.Selector { return DecodeSelectors(s.GetOwns()) }

// DecodeSelectors converts selectors from their protobuf form.
func DecodeSelectors(list []*placementv1.Selector) []shard.Selector {
	out := make([]shard.Selector, len(list))
	for i, o := range list {
		out[i] = shard.Selector{
			Prefix: o.GetPrefix(), Excluded: o.GetExcluded(), HashFirst: o.GetHashFirst(), HashLast: o.GetHashLast(),
		}
	}
	return out
}

// EncodeSelectors is the reverse of DecodeSelectors.
func EncodeSelectors(list []shard.Selector) []*placementv1.Selector {
	out := make([]*placementv1.Selector, len(list))
	for i, s := range list {
		out[i] = &placementv1.Selector{
			Prefix: s.Prefix, Excluded: s.Excluded, HashFirst: s.HashFirst, HashLast: s.HashLast,
		}
	}
	return out
}

// CompareOwnership returns the names that a shard owns although m does not list them, and the reverse. It ignores the
// names of the shard's migration, and all names while the shard has yet to adopt the map after a recovery or promotion.
func CompareOwnership(m *placementv1.Map, id uint32, owns []shard.Selector) (unlisted, missing []shard.Selector) {
	s, mig := ShardByID(m, id), MigrationOf(m, id)
	if s.GetAssignment() != nil || mig.GetRecoveringShard() == id {
		return nil, nil
	}
	migrating, listed := DecodeSelectors(mig.GetNames()), Selectors(s)
	return shard.WithoutAll(shard.WithoutAll(owns, listed), migrating),
		shard.WithoutAll(shard.WithoutAll(listed, owns), migrating)
}

// SelectFrom returns the part of list with hashes of at least first: the names that move in a split at that
// hash.
func SelectFrom(list []shard.Selector, first uint64) []shard.Selector {
	return SelectBetween(list, first, math.MaxUint64)
}

// SelectBetween returns the part of list with hashes in [first, last].
func SelectBetween(list []shard.Selector, first, last uint64) []shard.Selector {
	var out []shard.Selector
	for _, s := range list {
		if s.HashLast >= first && s.HashFirst <= last {
			s.HashFirst, s.HashLast = max(s.HashFirst, first), min(s.HashLast, last)
			out = append(out, s)
		}
	}
	return out
}

// maxCommandPrefixBytes bounds the total size of the prefixes in one command, well below MaxCommandBytes.
const maxCommandPrefixBytes = 16 << 10

// FitInCommand encodes as many leading selectors of list as fit in one command: at least one, unless list is empty.
func FitInCommand(list []shard.Selector) []*placementv1.Selector {
	n, bytes := 0, 0
	for _, s := range list[:min(len(list), MaxSelectors)] {
		bytes += len(s.Prefix)
		for _, x := range s.Excluded {
			bytes += len(x) + 1
		}
		if n > 0 && bytes > maxCommandPrefixBytes {
			break
		}
		n++
	}
	return EncodeSelectors(list[:n])
}

// SelectName returns the selector that contains name, narrowed to the name's hash, or false if there is none.
func SelectName(list []shard.Selector, name string) (shard.Selector, bool) {
	for _, s := range list {
		if s.Contains(name) {
			// Keep the prefix: each distinct prefix adds a lookup to routing.
			s.HashFirst = shard.HashName(name)
			s.HashLast = s.HashFirst
			return s, true
		}
	}
	return shard.Selector{}, false
}

// checkSelectors validates the number and format of a command's selectors.
func checkSelectors(field string, list []shard.Selector) error {
	if len(list) > MaxSelectors {
		return ruleErrorf(field, "must be at most %d selectors, not %d", MaxSelectors, len(list))
	}
	for _, s := range list {
		if err := s.Validate(); err != nil {
			return &RuleError{field, "must be well formed: " + err.Error()}
		}
		text := utf8.ValidString(s.Prefix)
		for _, x := range s.Excluded {
			text = text && utf8.ValidString(x)
		}
		if !text {
			return &RuleError{field, "must have prefixes that are UTF-8"}
		}
	}
	return nil
}
