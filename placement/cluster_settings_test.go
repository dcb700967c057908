package placement

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

func strictOnly(patterns ...string) *placementv1.Settings {
	return &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: patterns}}
}

func TestUpdateSettings(t *testing.T) {
	m := testMachine(t)
	first := UpdateSettings{Sections: strictOnly("ledger/*"), ExpectedVersion: new(uint64(0))}
	must(t, m, first)
	published := m.Map()
	for name, c := range map[string]UpdateSettings{
		"a retry": first, "no settings": {}, "only a version": {Sections: &placementv1.Settings{Version: 9}},
	} {
		if res := apply(t, m, c); res.Changed || res.Rejected != nil {
			t.Errorf("%s: changed %t, rejected with %v; want a no-op", name, res.Changed, res.Rejected)
		}
	}
	stale := UpdateSettings{Sections: strictOnly("a"), ExpectedVersion: new(uint64(0))}
	if res := apply(t, m, stale); !errors.Is(res.Rejected, ErrSettingsChanged) {
		t.Errorf("stale version: rejected with %v", res.Rejected)
	}

	must(t, m, UpdateNode{Node: 1, Zone: new("z")})
	restored, err := Restore(bytes.NewReader(m.Snapshot().Bytes()))
	if err != nil || !slices.Equal(restored.Map().Settings.GetStrictOnly().GetPatterns(), []string{"ledger/*"}) {
		t.Fatalf("the patterns did not survive another command and a snapshot: %v", err)
	}

	must(t, m, UpdateSettings{Sections: strictOnly()})
	if s := m.Map().Settings; s.StrictOnly != nil || s.Version != 2 {
		t.Errorf("after an empty section: %v", s)
	}
	if s := published.Settings; s.Version != 1 || len(s.StrictOnly.GetPatterns()) != 1 {
		t.Errorf("a published map was modified: %v", s)
	}
}

func TestUpdateSettingsRejections(t *testing.T) {
	numbered := func(n, size int) (patterns []string) {
		for i := range n {
			patterns = append(patterns, fmt.Sprintf("%0*d", size, i))
		}
		return patterns
	}
	unknown := strictOnly("a")
	unknown.StrictOnly.ProtoReflect().SetUnknown([]byte{15 << 3, 1})
	for want, sections := range map[string]*placementv1.Settings{
		"must have 1 to 512 bytes": strictOnly(""),
		"control characters":       strictOnly("a\n"),
		"appears twice":            strictOnly("a", "b", "a"),
		"at most 256 patterns":     strictOnly(numbered(257, 3)...),
		"at most 258048 bytes":     strictOnly(numbered(504, 512)...),
		"policy is invalid":        {Policy: &placementv1.Policy{Identities: []*placementv1.Identity{{Name: "?"}}}},
		"does not know":            unknown,
	} {
		_, err := Preview(testMachine(t).Map(), UpdateSettings{Sections: sections})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if _, err := DecodeCommand(EncodeCommand(UpdateSettings{Sections: unknown})); err == nil {
		t.Error("a command with an unknown field inside a section was decoded")
	}
}
