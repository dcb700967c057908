package diagnosis

import (
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestFindingsClaimNoUnknownCause(t *testing.T) {
	one := new(uint32(1))
	prefix := func(u *placementv1.Usage) func(*fixture) {
		u.Subject, u.Rate, u.RejectedRate = "z/", 5, 5
		return func(f *fixture) { f.Prefixes = &placementv1.GetUsageResponse{Usage: []*placementv1.Usage{u}} }
	}
	full := func(own, used, capacity int64) func(*fixture) {
		return func(f *fixture) {
			f.nodes[0].FullResources = []*placementv1.FullResource{
				{Resource: "gateway_streams", Account: "g1", AccountUsed: own, Used: used, Capacity: capacity},
			}
		}
	}
	for _, c := range []struct {
		name        string
		change      func(*fixture)
		want, never string
	}{
		{"waiters of a name", func(f *fixture) {
			f.m.Settings = &placementv1.Settings{Quotas: &placementv1.Quotas{Quotas: []*placementv1.Quota{
				{Scope: placementv1.QuotaScope_QUOTA_SCOPE_NAME, Pattern: "nm/*", Waiters: one},
			}}}
			f.load(&placementv1.NameLoad{Name: "nm/1", Rate: 1, RejectedRate: 2})
		}, "2 acquires/s of lock nm/1, whose quota has rate 1000, waiters 1.", "is hot"},
		{"holds of a prefix", prefix(&placementv1.Usage{Holds: new(uint64(1)), Quota: &placementv1.Quota{Holds: one}}),
			"It has reached its limit on holds (1 of 1).", "load"},
		{"unknown holds", prefix(&placementv1.Usage{Quota: &placementv1.Quota{Holds: one}}),
			"which has a quota", "reached"},
		{"equal accounts", full(1, 4, 4), "No single account", "Ask the owner"},
		{"one unit each", full(1, 2, 2), "No single account", "Ask the owner"},
		{"greedy account", full(80, 81, 100), "Ask the owner", "No single account"},
	} {
		f := newFixture()
		c.change(f)
		found := f.findings()[0]
		text := found.Cause + " " + found.Advice
		if !strings.Contains(text, c.want) || strings.Contains(text, c.never) {
			t.Errorf("%s: got %q, want %q and not %q", c.name, text, c.want, c.never)
		}
	}
}
