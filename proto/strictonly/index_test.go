package strictonly

import (
	"math/rand/v2"
	"testing"
)

func TestIndexAgreesWithScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	names, all := words("a/!", 4), words("a/!*", 4)
	for range 1000 {
		patterns := make([]string, r.IntN(30))
		for i := range patterns {
			patterns[i] = all[r.IntN(len(all))]
		}
		x := NewIndex(patterns)
		for _, name := range names {
			if got, want := x.Check(name).GetMessage(), Check(patterns, name).GetMessage(); got != want {
				t.Fatalf("%q under %q: got %q, want %q", name, patterns, got, want)
			}
		}
	}
	if f := new(Index).Check("a"); f != nil {
		t.Errorf("the zero Index rejects a name: %v", f)
	}
}
