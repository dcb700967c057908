package policy

import (
	"context"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/protobuf/proto"
)

func TestAwaitLimitsRepeatsWithLatestMap(t *testing.T) {
	for name, tt := range map[string]struct {
		pendingAt map[uint64][]uint32
		stale     bool
		rounds    []uint64
		want      []uint32
	}{
		"confirmed":      {rounds: []uint64{5, 9}},
		"unreachable":    {pendingAt: map[uint64][]uint32{5: {1}}, rounds: []uint64{5}, want: []uint32{1}},
		"new shard":      {pendingAt: map[uint64][]uint32{9: {4}}, rounds: []uint64{5, 9}, want: []uint32{4}},
		"no meta leader": {stale: true, rounds: []uint64{5}, want: []uint32{metaShard}},
	} {
		var rounds []uint64
		got := awaitLimits(t.Context(), 5, func(_ context.Context, generation uint64) []uint32 {
			rounds = append(rounds, generation)
			return tt.pendingAt[generation]
		}, func(_ context.Context, _ api.Method, q proto.Message) (proto.Message, error) {
			if !q.(*placementv1.GetMapRequest).Latest || len(rounds) != 1 {
				t.Errorf("%s: the map was read with %v after %d rounds", name, q, len(rounds))
			}
			return &placementv1.GetMapResponse{Map: &placementv1.Map{Generation: 9}, PossiblyStale: tt.stale}, nil
		})
		if !slices.Equal(got, tt.want) || !slices.Equal(rounds, tt.rounds) {
			t.Errorf("%s: shards %v are pending after the rounds %v", name, got, rounds)
		}
	}
}

func TestConcernsLimits(t *testing.T) {
	edit := func(kind placementv1.SettingKind, checkOnly bool) []*placementv1.SettingEdit {
		return []*placementv1.SettingEdit{{Setting: placement.Absent(placement.Key{Kind: kind}), CheckOnly: checkOnly}}
	}
	const revision = 7
	for name, tt := range map[string]struct {
		edits            []*placementv1.SettingEdit
		limitsGeneration uint64
		want             bool
	}{
		"a limit, or its retry":      {edit(placement.KindLimit, false), 3, true},
		"a checked limit":            {edit(placement.KindLimit, true), 3, false},
		"a team that adopts a limit": {edit(placement.KindTeam, false), revision, true},
		"another team":               {edit(placement.KindTeam, false), 3, false},
		"a revocation":               {edit(placement.KindRevokedKey, false), revision, false},
		"a repeated run":             {nil, revision, true},
	} {
		r := &placementv1.ChangeSettingsResponse{Revision: revision, LimitsGeneration: tt.limitsGeneration}
		if got := concernsLimits(&placementv1.ChangeSettingsRequest{Edits: tt.edits}, r); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
		if concernsLimits(&placementv1.ChangeSettingsRequest{Edits: tt.edits, DryRun: true}, r) {
			t.Errorf("%s: a dry run waits", name)
		}
	}
}
