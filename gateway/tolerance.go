package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// toleranceTimeout bounds the query of CheckFaultTolerance, and toleranceMaxAge the reuse of its result. Probes are not
// authenticated, and each query reaches every node.
const toleranceTimeout, toleranceMaxAge = 5 * time.Second, time.Second

type toleranceCache struct {
	mu      sync.Mutex
	checked time.Time
	err     error
}

// CheckFaultTolerance returns an error unless the meta shard and every shard of the gateway's region would keep its
// quorum if one more node stopped. It blocks for up to 5 s, and is safe for concurrent use.
func (g *Gateway) CheckFaultTolerance() error {
	c := &g.tolerance
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.checked) >= toleranceMaxAge {
		c.err = g.queryFaultTolerance()
		c.checked = time.Now()
	}
	return c.err
}

func (g *Gateway) queryFaultTolerance() error {
	ctx, cancel := context.WithTimeout(g.ctx, toleranceTimeout)
	defer cancel()
	resp, err := adminProxy{g}.forward(ctx, placementv1.PlacementService_ClusterStatus_FullMethodName,
		new(placementv1.ClusterStatusRequest))
	if err != nil {
		return errors.New("no node reports the cluster's status")
	}
	st := resp.(*placementv1.ClusterStatusResponse)
	h := st.Health
	if i := slices.IndexFunc(st.Regions, func(h *placementv1.Health) bool { return h.Region == g.cfg.Region }); i >= 0 {
		h = st.Regions[i]
	}
	switch {
	case h.State == placementv1.HealthState_HEALTH_STATE_UNAVAILABLE:
		return errors.New("shards are unavailable")
	case len(h.ShardsAtRisk) > 0:
		return fmt.Errorf("one more failure would stop %d shards", len(h.ShardsAtRisk))
	case slices.Contains(st.Health.ShardsAtRisk, 0):
		return errors.New("one more failure would stop the meta shard")
	}
	return nil
}
