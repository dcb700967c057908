package host

import (
	"testing"
	"testing/synctest"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// A follower applies a map change after the leader has acknowledged it, so its own copy is briefly out of date.
func TestLatestMapReflectsCompletedWrites(t *testing.T) {
	c := newTestCluster(t, 3)
	c.init(1)
	for limit := uint32(1); limit <= 9; limit++ {
		a := adminOf(c.nodes[limit%3])
		c.eventually("a write", func() bool {
			_, err := a.UpdateSettings(t.Context(), balanceUpdate(&placementv1.Balance{MaxOperators: limit}))
			return err == nil
		})
		var r *placementv1.GetMapResponse
		c.eventually("a read from the leader", func() bool {
			r, _ = a.GetMap(t.Context(), &placementv1.GetMapRequest{Latest: true})
			return r != nil && !r.PossiblyStale
		})
		if got := r.Map.Settings.Balance.GetMaxOperators(); got != limit {
			t.Errorf("read %d after writing %d", got, limit)
		}
	}
}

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
