package load

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement/sketch"
)

func TestFastNames(t *testing.T) {
	var f FastNames
	expect := func(now time.Duration, n int, want string) {
		t.Helper()
		got := ""
		for _, name := range f.Top(now, n) {
			got += fmt.Sprintf("%s %v-%v; ", name.Name, name.Rate-name.ErrorBound, name.Rate)
		}
		if got != want {
			t.Errorf("at %v: got %q, want %q", now, got, want)
		}
	}
	expect(0, 9, "")
	f.Add(0, 1, FastReport{Window: time.Second, Busiest: []sketch.Item{{Name: "replaced", Count: 1000}}})
	f.Add(0, 1, FastReport{Window: 10 * time.Second, MaxUnlisted: 20,
		Busiest: []sketch.Item{{Name: "both", Count: 100, Error: 10}, {Name: "first", Count: 50}}})
	f.Add(time.Second, 2, FastReport{Window: 2 * time.Second, MaxUnlisted: 2,
		Busiest: []sketch.Item{{Name: "both", Count: 40}, {Name: "second", Count: 16, Error: 2}}})
	expect(time.Second, 9, "both 29-30; second 7-10; first 5-6; ")
	expect(time.Second, 1, "both 29-30; ")
	expect(fastReportTTL, 9, "both 20-20; second 7-8; ")
}
