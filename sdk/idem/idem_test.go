package idem

import "testing"

// A changed key would repeat every operation that is in flight during an upgrade. The expected value was computed
// with Python's hashlib and uuid modules.
func TestKeyIsStable(t *testing.T) {
	if got, want := Key("payout", "INV-7"), "0a8db23c-c495-8c20-b410-0383668c7dee"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got, want := Key("payé", "🔒", ""), "590b99c5-701e-8ff6-a398-592a31614138"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestArgumentBoundariesMatter(t *testing.T) {
	seen := map[string][]string{}
	for _, args := range [][]string{
		{"a", "bc"}, {"ab", "c"}, {"bc", "a"}, {"a", "b", "c"}, {"a", "bc", ""}, {"a", "b,1:c"}, {"a", "b\x00c"},
	} {
		key := Key(args[0], args[1], args[2:]...)
		if other, ok := seen[key]; ok {
			t.Errorf("%q and %q have the same key", args, other)
		}
		seen[key] = args
	}
}
