package quota

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// scanLimits merges the quotas that match a subject, from the least specific to the most specific.
func scanLimits(quotas *placementv1.Quotas, s Subject) Limits {
	all := WithDefault(quotas)
	slices.SortStableFunc(all, func(a, b *placementv1.Quota) int { return cmp.Compare(len(a.Pattern), len(b.Pattern)) })
	merged := new(placementv1.Quota)
	for _, q := range all {
		prefix, wildcard := strings.CutSuffix(q.Pattern, "*")
		if q.Scope == s.Scope && wildcard && strings.HasPrefix(s.Name, prefix) {
			inherit(merged, q)
		}
	}
	for _, q := range all {
		if q.Scope == s.Scope && q.Pattern == s.Name {
			inherit(merged, q)
		}
	}
	return limitsOf(merged)
}

func TestLookupsAgreeWithScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	word := func() (w string) { // "!" sorts before "*", and the other bytes after it
		for range r.IntN(5) {
			w += string("a/!"[r.IntN(3)])
		}
		return w
	}
	limit := func() *uint32 { return []*uint32{nil, new(uint32(0)), new(r.Uint32N(1000))}[r.IntN(3)] }
	scopes := []Scope{Client, Name, Prefix}
	for range 200 {
		quotas := new(placementv1.Quotas)
		for range r.IntN(80) {
			q := &placementv1.Quota{
				Scope: scopes[r.IntN(3)], Pattern: word() + "*"[r.IntN(2):], Rate: limit(), Burst: limit(),
				Holds: limit(),
			}
			if more := append(quotas.Quotas, q); Validate(&placementv1.Quotas{Quotas: more}, CapacityV2) == nil {
				quotas.Quotas = more
			}
		}
		m := NewMeter(1)
		m.SetTable(NewTable(quotas))
		for range 20 {
			name := word()
			for _, scope := range scopes {
				s := Subject{scope, name}
				if got, want := m.Table().Limits(s), scanLimits(quotas, s); got != want {
					t.Fatalf("%v under %v: got %+v, want %+v", s, quotas, got, want)
				}
			}
			// The order of the accounts decides which quota a rejection names.
			var got []Subject
			for _, a := range m.match("client", name) {
				got = append(got, a.subject)
			}
			candidates := []Subject{{Client, "client"}}
			for n := range len(name) {
				candidates = append(candidates, Subject{Prefix, name[:n+1]})
			}
			want := slices.DeleteFunc(candidates, func(s Subject) bool { return scanLimits(quotas, s) == Limits{} })
			if !slices.Equal(got, want) {
				t.Fatalf("%q under %v: charged to %v, want %v", name, quotas, got, want)
			}
		}
	}
}
