//go:build system

package isolation

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
)

// Limits on the impact of a hot lock: the time until it is isolated in its own shard, and the factor by which
// it may then raise the p99 latency of other locks.
const (
	maxIsolationTime   = time.Minute
	maxHotLockP99Ratio = 1.3
)

// TestHotLockIsIsolated has 300 clients, limited to 0.3 cores in total, contend for one lock. The balancer
// must move the lock to its own shard. With a quota on the lock, the contention must then barely affect the latency of
// other locks.
func TestHotLockIsIsolated(t *testing.T) {
	c := cluster.Start(t, 3)
	var others e2e.Latencies
	// About 100 acquire+release pairs per second, far below the capacity of the machine that the nodes and
	// clients share.
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 50, TTL: 10 * time.Second, Think: 500 * time.Millisecond, Names: 20,
		Timeout: 30 * time.Second,
		Observe: func(_ string, acquire, _ time.Duration) { others.Add(acquire) }}, c.Endpoints()...)
	input, control, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	defer control.Close()
	const name = "hot"
	contenders := e2e.StartHelper(t, e2e.HolderSpec{Endpoints: c.Endpoints(), Owner: "contender-",
		TTL:   30 * time.Second,
		Names: []string{name}, Contenders: 300}, input)
	contenders.LimitCPU(t, 0.3)
	contenders.Next(t, "ready", time.Minute)
	toggle := func() {
		t.Helper()
		if _, err := control.WriteString("\n"); err != nil {
			t.Fatal(err)
		}
	}
	started := time.Now()
	toggle()
	cluster.Eventually(t, 3*maxIsolationTime, "the hot lock to be isolated", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		r, err := c.Placement().GetMap(ctx, &placementv1.GetMapRequest{})
		if err != nil {
			return err
		}
		router, err := placement.RouterFromMap(r.Map)
		if err != nil {
			return err
		}
		id, _ := router.Route(name)
		if owns := placement.ShardByID(r.Map, uint32(id)).Owns; len(owns) != 1 ||
			owns[0].HashFirst != owns[0].HashLast {
			return fmt.Errorf("shard %d still owns other names", id)
		}
		return nil
	})
	isolated := time.Since(started)
	stopContention := func() int64 {
		t.Helper()
		toggle()
		return contenders.Next(t, "stopped", time.Minute).Grants
	}
	grants := stopContention()
	t.Logf("isolated after %v and %d grants", isolated.Round(100*time.Millisecond), grants)

	quotaCluster{c}.set(t, "name "+name+" --rate 125")
	rounds, phase := e2e.Pick(1, 5), e2e.Pick(3*time.Second, time.Minute)
	grants = 0
	ratio := others.P99Ratio(t, rounds, func() {
		toggle()
		e2e.Pause(t.Context(), phase)
	}, func() {
		grants += stopContention()
		e2e.Pause(t.Context(), phase)
	})
	l.Stop()
	e2e.Figure(t, "300 clients on 0.3 cores contending for one lock: isolated after %v; %.0f grants/s; p99 of other "+
		"locks %.2f times the baseline, median of %d rounds",
		isolated.Round(100*time.Millisecond), float64(grants)/(time.Duration(rounds)*phase).Seconds(), ratio, rounds)
	if *e2e.Long && (isolated > maxIsolationTime || ratio > maxHotLockP99Ratio) {
		t.Errorf("want isolation within %v and a p99 ratio of at most %.1f", maxIsolationTime, maxHotLockP99Ratio)
	}
}
