package locality

import (
	"maps"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"pgregory.net/rapid"
)

// names generates short names from a small alphabet, so that many are prefixes of each other.
var names = rapid.StringOfN(rapid.SampledFrom([]rune("ab/é")), 0, 6, -1)

// pinsOf makes pins to different regions, in order of prefix.
func pinsOf(prefixes ...string) []*placementv1.Pin {
	set := map[string]bool{"": true}
	for _, p := range prefixes {
		set[p] = true
	}
	var pins []*placementv1.Pin
	for _, p := range slices.Sorted(maps.Keys(set)) {
		pins = append(pins, &placementv1.Pin{Prefix: p, Region: "home of " + p})
	}
	return pins
}

// TestOneHomeForAPrefix checks longest-prefix matching and that names counted together share a home region
// (LC1).
func TestOneHomeForAPrefix(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		list := pinsOf(rapid.SliceOfN(names, 0, 12).Draw(t, "pins")...)
		pins, homes := NewPins(list), make(map[string]string)
		for _, name := range rapid.SliceOfN(names, 1, 40).Draw(t, "names") {
			want := placement.PinOf(&placementv1.Map{Pins: list}, name).Prefix // linear search as the oracle
			if got := pins.Of(name).Prefix; got != want {
				t.Fatalf("the pin of %q is %q, want %q", name, got, want)
			}
			prefix, home := pins.Prefix(name), pins.Of(name).Region
			if !strings.HasPrefix(name, prefix) {
				t.Fatalf("%q is counted under %q", name, prefix)
			}
			if other, ok := homes[prefix]; ok && other != home || pins.Of(prefix).Region != home {
				t.Fatalf("names of %q live in %q and in %q", prefix, home, other)
			}
			homes[prefix] = home
		}
	})
}

func TestPrefix(t *testing.T) {
	pins := NewPins(pinsOf("orders/eu/", "ord", "jobs/"))
	for name, want := range map[string]string{
		"orders/17": "orders/", "orders/eu/17": "orders/eu/", "jobs/a/b": "jobs/", "ordinal": "ord", "x": "", "/": "/",
		"": "",
	} {
		if got := pins.Prefix(name); got != want {
			t.Errorf("%q is counted under %q, want %q", name, got, want)
		}
	}
	if NewPins(nil).Of("x") != nil || NewPins(nil).Prefix("a/b") != "a/" {
		t.Error("without pins, want no match and the first path segment as the prefix")
	}
}
