package shard

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestMatchPrefixes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		word := rapid.StringMatching("[ab]{0,4}")
		sorted := slices.Compact(slices.Sorted(slices.Values(rapid.SliceOf(word).Draw(t, "prefixes"))))
		name := word.Draw(t, "name")
		var want []int
		for i, prefix := range slices.Backward(sorted) {
			if strings.HasPrefix(name, prefix) {
				want = append(want, i)
			}
		}
		if got := slices.Collect(MatchPrefixes(sorted, name)); !slices.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	})
}
