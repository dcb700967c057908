package placementservice

import (
	"testing"
	"testing/synctest"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestConfirmOutage(t *testing.T) {
	noLeader := &placementv1.Health{ShardsWithoutLeader: []uint32{1}}
	noQuorum := &placementv1.Health{ShardsWithoutQuorum: []uint32{1}}
	for name, samples := range map[string][]*placementv1.Health{
		"healthy":  {{}},
		"transfer": {noLeader, noQuorum, {}},
		"outage":   {noLeader, noLeader, noLeader},
	} {
		synctest.Test(t, func(t *testing.T) {
			taken := 0
			st := confirmOutage(t.Context(), func() *placementv1.ClusterStatusResponse {
				taken++
				return &placementv1.ClusterStatusResponse{Health: samples[taken-1]}
			})
			if taken != len(samples) || st.Health != samples[taken-1] {
				t.Errorf("%s: got %v after %d samples", name, st.Health, taken)
			}
		})
	}
}
