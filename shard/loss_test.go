package shard

import (
	"slices"
	"testing"
)

// A mass expiry evicts tombstones within its own entry, so they cannot be the source of the reports.
func TestLossesOfOneEntry(t *testing.T) {
	r := newRig(t)
	r.m.limits.Tombstones = 1
	r.m.TrackPrefixes([]string{"tenant-0007/"})
	small, large := r.register(0), r.register(1)
	r.acquireMany(small, 0, 2, 0)
	r.acquireMany(large, 2, MaxLostListed+1, 0)
	var expiries []Command
	for _, reg := range []Registration{small, large, r.register(2)} {
		expiries = append(expiries, Command{Kind: KindExpire, Registration: reg, Epoch: 1, Term: 1})
	}
	r.apply(expiries...)
	if got := r.out.Losses; len(got) != 2 || len(got[0].Listed) != 2 || got[1].Holds != MaxLostListed+1 ||
		!slices.Equal(got[1].Unlisted, []PrefixHolds{{"tenant-0007/", 2}}) {
		t.Errorf("got %+v", got)
	}
}
