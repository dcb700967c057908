package tenancy_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/strictonly"
)

// settingsOf returns settings in which each team has every kind of entry.
func settingsOf(teams int) *placementv1.Settings {
	doc := &placementv1.Policy{
		Issuers: []*placementv1.Issuer{{Name: "corp", Url: "https://id.example.org", Audience: "mortise"}},
		Revoked: new(placementv1.Revoked),
	}
	s := &placementv1.Settings{Policy: doc, Quotas: new(placementv1.Quotas), StrictOnly: new(placementv1.StrictOnly)}
	for i := range teams {
		team := teamName(i)
		doc.Identities = append(doc.Identities, &placementv1.Identity{
			Name: team, Certificates: []string{"spiffe://example.org/" + team + "/*"},
			Oidc:   []*placementv1.ClaimMatch{{Issuer: "corp", Value: team + ":*"}},
			Grants: []*placementv1.Grant{{Prefix: new(team + "/"), Verbs: []string{"acquire", "read"}}},
		})
		doc.Revoked.Certificates = append(doc.Revoked.Certificates, "spiffe://example.org/"+team+"/old")
		doc.Revoked.Oidc = append(doc.Revoked.Oidc, &placementv1.ClaimMatch{Issuer: "corp", Value: team + ":old"})
		s.Quotas.Quotas = append(s.Quotas.Quotas,
			&placementv1.Quota{Scope: quota.Client, Pattern: team, Holds: new(uint32(1000))},
			&placementv1.Quota{Scope: quota.Name, Pattern: team + "/*", Holds: new(uint32(10))},
			&placementv1.Quota{Scope: quota.Prefix, Pattern: team + "/", Holds: new(uint32(1000))})
		s.StrictOnly.Patterns = append(s.StrictOnly.Patterns, team+"/ledger/*")
	}
	return s
}

func teamName(i int) string { return fmt.Sprintf("team-%04d", i) }

// An operation reports whether it had the expected result.
type operation struct {
	name    string
	perCall bool // otherwise it runs once per change of the settings
	run     func() bool
}

// operationsOf returns the operations whose cost could depend on the number of teams. The caller is the last team.
func operationsOf(tb testing.TB, teams int) []operation {
	s, team := settingsOf(teams), teamName(teams-1)
	p, err := policy.Compile(s.Policy)
	if err != nil {
		tb.Fatal(err)
	}
	superusers, err := policy.Superusers([]string{"root"})
	if err != nil {
		tb.Fatal(err)
	}
	table, meter, patterns := quota.NewTable(s.Quotas), quota.NewMeter(1), strictonly.NewIndex(s.StrictOnly.Patterns)
	meter.SetTable(table)
	sans, name := []string{"spiffe://example.org/" + team + "/web"}, team+"/invoice/55102"
	claims := map[string]any{"iss": "https://id.example.org", "aud": "mortise", "exp": 1.0, "sub": team + ":web"}
	request := &quota.Request{Client: team, Name: name}
	middle := quota.Subject{Scope: quota.Name, Name: teamName(teams/2) + "/1"} // far from both ends of a scan
	return []operation{
		{"certificate", true, func() bool {
			id, _ := p.ByCertificate(sans)
			return id == p.ByName(team) && !p.Revoked().Names(sans) && id.Allows(policy.Acquire, name)
		}},
		{"claims", true, func() bool {
			return p.ByClaims("corp", claims).Name == team && !p.Revoked().Claims("corp", claims)
		}},
		{"prefix quota", true, func() bool {
			rejection, counted := meter.Admit(0, request)
			return rejection == nil && counted
		}},
		{"name quota", true, func() bool {
			return table.Limits(middle).Holds == 10
		}},
		{"strict-only", true, func() bool { return patterns.Check(name) == nil }},
		{"compile policy", false, func() bool {
			_, err := policy.Compile(s.Policy)
			return err == nil
		}},
		{"check overlap", false, func() bool {
			return policy.CheckOverlap(nil, s.Policy) == nil
		}},
		{"remaining superusers", false, func() bool { return policy.RemainingSuperusers(superusers, p, p) == nil }},
		{"validate quotas", false, func() bool { return quota.Validate(s.Quotas, quota.CapacityV2) == nil }},
		{"install quotas", false, func() bool {
			m := quota.NewMeter(1)
			m.SetTable(quota.NewTable(s.Quotas))
			return m.Accounts() == teams
		}},
		{"index strict-only", false, func() bool {
			x := strictonly.NewIndex(s.StrictOnly.Patterns)
			return len(x.Patterns()) == teams
		}},
	}
}

func TestCallsDoNotAllocate(t *testing.T) {
	for _, op := range operationsOf(t, 1500) {
		if !op.perCall {
			continue
		}
		if n := testing.AllocsPerRun(10, func() { op.run() }); n > 0 {
			t.Errorf("%s: %v allocations, want none", op.name, n)
		}
	}
}

// TestCostGrowsSlowly detects a scan per call, and a quadratic loop per change. Neither need allocate, so the test
// compares times. Either fault exceeds the expected ratio a hundredfold, and the test allows tenfold.
func TestCostGrowsSlowly(t *testing.T) {
	const few, many, allowed, attempts = 80, 8000, 10, 20
	small, large := operationsOf(t, few), operationsOf(t, many)
	for i, op := range small {
		smallRuns, largeRuns := many/few, 1
		if op.perCall {
			smallRuns, largeRuns = 200, 200
		}
		// Load on the machine only adds time, so the shortest times are the best estimates.
		smallTime, largeTime := time.Duration(math.MaxInt64), time.Duration(math.MaxInt64)
		for attempt := 0; attempt < 2 || attempt < attempts && largeTime > allowed*smallTime; attempt++ {
			smallTime = min(smallTime, measure(t, op, smallRuns))
			largeTime = min(largeTime, measure(t, large[i], largeRuns))
		}
		if largeTime > allowed*smallTime {
			t.Errorf("%s: %d runs with %d teams take %v, and %d runs with %d teams take %v",
				op.name, smallRuns, few, smallTime, largeRuns, many, largeTime)
		}
	}
}

func measure(t *testing.T, op operation, runs int) time.Duration {
	start := time.Now()
	for range runs {
		if !op.run() {
			t.Fatalf("%s has an unexpected result", op.name)
		}
	}
	return time.Since(start)
}

func BenchmarkTeams(b *testing.B) {
	for _, teams := range []int{150, 1500} {
		for _, op := range operationsOf(b, teams) {
			b.Run(fmt.Sprintf("%s/teams=%d", op.name, teams), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					if !op.run() {
						b.Fatal("unexpected result")
					}
				}
			})
		}
	}
}
