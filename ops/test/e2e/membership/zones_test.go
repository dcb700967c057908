//go:build system

package membership

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
)

// TestZonesChange adds, renames and removes the zones of a cluster whose clients hold locks. One node loses its disk
// while the zones are added.
func TestZonesChange(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.New(t)
	for _, s := range c.AddNodes(cluster.NodeSpecs(4)...) {
		e2e.SetSetting(t, s, "zone", `""`)
	}
	c.Launch(c.Servers...)
	c.Init("--shards", "4")
	c.WaitReady(c.Servers...)
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 4, TTL: 10 * time.Second, Think: 100 * time.Millisecond, Names: 8,
		Contested: 2, Timeout: 30 * time.Second}, c.Endpoints()...)
	held := l.AcquireMany(40, func(i int) string { return fmt.Sprint("held/", i) })
	await := func(what string, holds func(*placementv1.Map) bool) {
		t.Helper()
		cluster.Eventually(t, time.Minute, what, func() error {
			e2e.Pause(t.Context(), 300*time.Millisecond)
			st := c.Status()
			if st.Health.State != placementv1.HealthState_HEALTH_STATE_HEALTHY || len(st.Map.Operators) > 0 {
				return errors.New(st.Health.Summary)
			}
			if !holds(st.Map) {
				return fmt.Errorf("the map is %v", st.Map)
			}
			return nil
		})
	}
	start := func(s *cluster.Server, zone string) {
		t.Helper()
		e2e.SetSetting(t, s, "zone", `"`+zone+`"`)
		c.Restart(s)
		await(s.Name+" in zone "+zone, func(m *placementv1.Map) bool {
			return placement.NodeByID(m, c.NodeID(s)).GetZone() == zone
		})
	}
	roll := func(zones ...string) {
		t.Helper()
		for i, zone := range zones {
			c.Signal(syscall.SIGTERM, c.Servers[i])
			c.WaitExited(c.Servers[i])
			start(c.Servers[i], zone)
		}
	}

	n4 := c.Servers[3]
	c.Kill(n4)
	if err := os.RemoveAll(n4.DataDir); err != nil {
		t.Fatal(err)
	}
	start(n4, "c")
	roll("a", "a", "b")
	await("one replica of each shard in each zone", func(m *placementv1.Map) bool {
		for _, s := range m.Shards {
			zones := map[string]bool{}
			for _, r := range s.Replicas {
				zones[placement.NodeByID(m, r.Node).Zone] = true
			}
			if len(zones) != 3 {
				return false
			}
		}
		return true
	})
	roll("x", "x", "y", "z")
	roll("", "", "", "")
	l.ReleaseMany(held)
	l.Stop()
}
