package host

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
)

// TestClockSkewIsDiagnosed steps one node's clock in both directions, and asks that node and another.
func TestClockSkewIsDiagnosed(t *testing.T) {
	t.Parallel()
	var offset atomic.Int64
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 2 {
			cfg.Wall = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
	})
	c.init(1)
	c.ready()
	for d, want := range map[time.Duration]string{time.Hour: "ahead of", -time.Minute: "behind"} {
		offset.Store(int64(d))
		c.expectFinding(diagnosis.ClockSkew, func(found []diagnosis.Finding) bool {
			return len(found) == 1 && found[0].Object == c.nodes[2].proc.Config.Name &&
				strings.Contains(found[0].Cause, want)
		})
	}
	offset.Store(0)
	c.expectFinding(diagnosis.ClockSkew, func(found []diagnosis.Finding) bool { return len(found) == 0 })
}

// expectFinding waits until the findings of a kind satisfy ok at each node but the first.
func (c *testCluster) expectFinding(kind diagnosis.Kind, ok func([]diagnosis.Finding) bool) {
	for _, n := range c.nodes[1:] {
		c.eventually("the expected findings of kind "+string(kind), func() bool {
			st, err := n.placement.ClusterStatus(c.t.Context(), nil)
			if err != nil {
				return false
			}
			found := diagnosis.Findings(diagnosis.State{Now: time.Now(), Cluster: st})
			return ok(slices.DeleteFunc(found, func(f diagnosis.Finding) bool { return f.Kind != kind }))
		})
	}
}
