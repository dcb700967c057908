package load

import (
	"fmt"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestSumFastNames(t *testing.T) {
	expect := func(want string, n int, reports ...*nodev1.FastNames) *nodev1.FastNames {
		t.Helper()
		got, sum := "", SumFastNames(reports, n)
		for _, name := range sum.Names {
			got += fmt.Sprintf("%s %v-%v; ", name.Name, name.Rate-name.ErrorBound, name.Rate)
		}
		got += fmt.Sprint("others ", sum.MaxUnlistedRate)
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		return sum
	}
	a := &nodev1.FastNames{MaxUnlistedRate: 2, Names: []*placementv1.NameLoad{
		{Name: "both", Rate: 10, ErrorBound: 1}, {Name: "first", Rate: 5},
	}}
	b := &nodev1.FastNames{MaxUnlistedRate: 1, Names: []*placementv1.NameLoad{
		{Name: "both", Rate: 20}, {Name: "second", Rate: 8, ErrorBound: 1},
	}}
	expect("others 0", 9, nil)
	expect("both 29-30; second 7-10; first 5-6; others 3", 9, a, b)
	expect("both 29-30; others 10", 1, a, b)
	// The bounds still hold if a node has truncated its sum.
	expect("both 29-30; second 7-13; others 6", 9, expect("both 9-10; others 5", 1, a), b)
}
