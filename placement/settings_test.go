package placement

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func strictOnly(patterns ...string) *placementv1.Settings {
	return &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: patterns}}
}

func TestUpdateSettings(t *testing.T) {
	m := testMachine(t)
	first := &placementv1.UpdateSettingsRequest{Settings: strictOnly("ledger/*"), ExpectedVersion: new(uint64(0))}
	must(t, m, first)
	published := m.Map()
	for name, c := range map[string]*placementv1.UpdateSettingsRequest{
		"a retry": first, "no settings": {}, "only a version": {Settings: &placementv1.Settings{Version: 9}},
	} {
		if res := apply(t, m, c); res.Changed || res.Rejected != nil {
			t.Errorf("%s: changed %t, rejected with %v; want a no-op", name, res.Changed, res.Rejected)
		}
	}
	stale := &placementv1.UpdateSettingsRequest{Settings: strictOnly("a"), ExpectedVersion: new(uint64(0))}
	if res := apply(t, m, stale); !errors.Is(res.Rejected, ErrSettingsChanged) {
		t.Errorf("stale version: rejected with %v", res.Rejected)
	}

	must(t, m, &placementv1.UpdateNodeCommand{Node: 1, HttpAddress: new("h:1")})
	restored, err := Restore(bytes.NewReader(m.Snapshot().Bytes()))
	if err != nil || !slices.Equal(restored.Map().Settings.GetStrictOnly().GetPatterns(), []string{"ledger/*"}) {
		t.Fatalf("the patterns did not survive another command and a snapshot: %v", err)
	}

	must(t, m, &placementv1.UpdateSettingsRequest{Settings: strictOnly()})
	if s := m.Map().Settings; s.StrictOnly != nil || s.Version != 2 {
		t.Errorf("after an empty section: %v", s)
	}
	if s := published.Settings; s.Version != 1 || len(s.StrictOnly.GetPatterns()) != 1 {
		t.Errorf("a published map was modified: %v", s)
	}
}

// A pause is recorded under the actor, which a gateway has verified, and keeps that name when other settings change.
func TestPauseIsAttributed(t *testing.T) {
	m := testMachine(t)
	for _, step := range []struct {
		actor, want string
		edit        func(*placementv1.Balance)
	}{
		{"ann", "ann: disks", func(b *placementv1.Balance) { b.PausedBy, b.PauseReason = "root", "disks" }},
		{"bob", "ann: disks", func(b *placementv1.Balance) { b.MaxOperators = 7 }},
		{"bob", "bob: other", func(b *placementv1.Balance) { b.PauseReason = "other" }},
		{"bob", ": ", func(b *placementv1.Balance) { b.PausedBy = "" }},
	} {
		must(t, m, &placementv1.UpdateSettingsRequest{
			Settings: EditBalance(m.Map().Settings, step.edit), Actor: step.actor,
		})
		if b := BalanceOf(m.Map()); b.PausedBy+": "+b.PauseReason != step.want {
			t.Errorf("got %v, want %q", b, step.want)
		}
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
		"at most 8192 patterns":    strictOnly(numbered(8193, 4)...),
		"at most 258048 bytes":     strictOnly(numbered(504, 512)...),
		"policy is invalid":        {Policy: &placementv1.Policy{Identities: []*placementv1.Identity{{Name: "?"}}}},
		"does not know":            unknown,
	} {
		_, err := Preview(testMachine(t).Map(), &placementv1.UpdateSettingsRequest{Settings: sections})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if _, err := EncodeCommand(&placementv1.UpdateSettingsRequest{Settings: unknown}); err == nil {
		t.Error("a command with an unknown field inside a section was encoded")
	}
}

// balanceUpdate returns the command that replaces the balancer's settings.
func balanceUpdate(b *placementv1.Balance) *placementv1.UpdateSettingsRequest {
	return &placementv1.UpdateSettingsRequest{
		Settings: &placementv1.Settings{Balance: b}, Actor: cmp.Or(b.PausedBy, "ann"),
	}
}
