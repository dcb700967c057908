package host

import (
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
		for _, n := range c.nodes[1:] {
			c.eventually("one finding about the skewed clock", func() bool {
				st, err := n.placement.ClusterStatus(t.Context(), nil)
				if err != nil {
					return false
				}
				var found []diagnosis.Finding
				for _, f := range diagnosis.Findings(diagnosis.State{Now: time.Now(), Cluster: st}) {
					if f.Kind == diagnosis.ClockSkew {
						found = append(found, f)
					}
				}
				return len(found) == 1 && found[0].Object == c.nodes[2].proc.Config.Name &&
					strings.Contains(found[0].Cause, want)
			})
		}
	}
}
