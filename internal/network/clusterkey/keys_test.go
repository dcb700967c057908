package clusterkey

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	a, b := strings.Repeat("0f", 32), strings.Repeat("A", 43)
	for text, want := range map[string]string{
		a:       "",
		b:       "",
		b + "=": "",
		"# comment\r\nretired " + a + "\r\n\n" + b: "",
		"":                       "exactly one key must be primary, got 0",
		"staged " + a:            "exactly one key must be primary, got 0",
		a + "\n" + b:             "exactly one key must be primary, got 2",
		a + "\nstaged " + a:      "listed twice",
		a + " " + b:              "line 1 must be a key",
		b + "\nstaged " + a[:62]: "line 2 must be 32 bytes",
	} {
		keys, err := Parse(text)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
		if again, _ := Parse(string(keys.Encode())); !slices.Equal(again, keys) {
			t.Errorf("%q changed in a round trip", text)
		}
		if out := fmt.Sprint(err); strings.Contains(out, a[:20]) || strings.Contains(out, b[:20]) {
			t.Errorf("the error contains a key: %s", out)
		}
	}
}

func TestFormatHidesSecret(t *testing.T) {
	keys := Fixed("topsecret").Keys()
	out := fmt.Sprintf("%v %+v %#v %s %x", keys, keys, keys, keys, keys)
	if strings.Contains(out, "topsecret") || strings.Contains(out, hex.EncodeToString([]byte("topsecret"))) {
		t.Errorf("the secret is in %s", out)
	}
}

// Servers are compatible exactly if they are at most one step of a rotation apart.
func TestRotationSteps(t *testing.T) {
	old, next := Generate(Primary), Generate(Staged)
	added := Keys{old, next}
	used, _ := added.Use(next.ID)
	removed, _ := used.Remove(old.ID)
	steps := []Keys{{old}, added, used, removed}
	for i, a := range steps {
		for j, b := range steps {
			if want := max(i-j, j-i) <= 1; a.Validate() != nil || a.Compatible(b.Check()) != want {
				t.Errorf("%v and %v: want compatible = %v", a, b, want)
			}
		}
	}
	if _, err := used.Remove(next.ID); err == nil {
		t.Error("the primary key was removed")
	}
	if same, _ := used.Use(next.ID); !slices.Equal(same, used) {
		t.Errorf("using the primary key gave %v", same)
	}
}
