package shard

import (
	"iter"
	"slices"
)

// MatchPrefixes yields the indexes of the prefixes of name in a sorted list without duplicates, longest first. Each
// step takes logarithmic time.
func MatchPrefixes(sorted []string, name string) iter.Seq[int] {
	return func(yield func(int) bool) {
		for len(sorted) > 0 {
			i, found := slices.BinarySearch(sorted, name)
			if !found && i == 0 {
				return
			} else if !found {
				i--
			}
			// Every earlier prefix of name is also one of sorted[i].
			common := 0
			for common < min(len(name), len(sorted[i])) && name[common] == sorted[i][common] {
				common++
			}
			if common == len(sorted[i]) && !yield(i) {
				return
			}
			sorted, name = sorted[:i], name[:common]
		}
	}
}
