package shard

import (
	"os"
	"testing"
)

func TestGenGolden(t *testing.T) {
	s := snapshotSamples(t)
	best := s[4]
	for _, x := range s[4:] {
		t.Log(len(x))
		if len(x) < 2500 && len(x) > len(best) {
			best = x
		}
	}
	os.WriteFile("testdata/snapshot-format-11", best, 0o644)
}
