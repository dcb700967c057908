package host

import (
	"testing"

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
