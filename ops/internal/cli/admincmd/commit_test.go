package admincmd

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

func TestRefreshKeepsRemovalOfAdoptedSettingStale(t *testing.T) {
	k := placement.Key{Kind: placement.KindStrictOnly, Name: "a/*"}
	owned := func(generation uint64, team string) *placementv1.Map {
		m := &placementv1.Map{
			Generation: generation,
			Settings:   &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: []string{k.Name}}},
		}
		if team != "" {
			m.Teams = []*placementv1.Team{{Name: team, Keys: []*placementv1.SettingKey{k.Proto()}}}
		}
		return m
	}
	for _, tc := range []struct {
		name, read, now string
		seen, want      uint64
	}{
		{"unchanged", "a", "a", 1, 2},
		{"released by an earlier request", "a", "", 1, 2},
		{"adopted", "", "a", 1, 1},
		{"moved", "a", "b", 1, 1},
		{"unconditional", "", "", 0, 0},
	} {
		e := &placementv1.SettingEdit{Setting: placement.Absent(k), Seen: tc.seen}
		q := &placementv1.ChangeSettingsRequest{Edits: []*placementv1.SettingEdit{e}}
		refresh(q, owned(1, tc.read), owned(2, tc.now))
		if e.Seen != tc.want {
			t.Errorf("%s: the edit has seen generation %d, want %d", tc.name, e.Seen, tc.want)
		}
	}
}
