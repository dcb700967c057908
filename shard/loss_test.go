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
		!slices.Equal(got[1].Unlisted, []PrefixHolds{{"tenant-0007/", 2}}) || got[1].CommonPrefix != "tenant-0" {
		t.Errorf("got %+v", got)
	}
}

func TestForcedEndOfMinHoldIsReported(t *testing.T) {
	for kind, o := range map[LossKind]testOptions{LossOfMinHold: {minHold: 60e9}, LossOfReservation: pipeline} {
		r := newReloadingRig(t)
		token := r.release(r.hold(r.registerOnCall(), o))
		if v := r.m.Describe("x"); kind == LossOfMinHold && v.MinHoldOwner != onCall {
			t.Errorf("got %+v, want the owner %d", v, onCall)
		}
		r.want(Command{Kind: KindForceRelease, Name: "x", Token: token, Actor: "op", Comment: "stuck"}, StatusOK)
		if l := r.out.Losses; len(l) != 1 || l[0].Kind != kind || l[0].Actor != "op" || l[0].Comment != "stuck" ||
			!slices.Equal(l[0].Listed, []LostHold{{Name: "x", Token: token}}) {
			t.Errorf("got %+v, want a loss of kind %d", l, kind)
		}
	}
}
