//go:build system

package failures

import (
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestMetaShardStopped makes the meta shard lose its quorum while every lock shard keeps one. Placement
// changes must fail, but acquires, releases and lease expiry must keep working.
func TestMetaShardStopped(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	// The meta shard's replicas span both regions; lock shards stay in the first.
	c := cluster.StartNodes(t, append(cluster.NodeSpecs(3), cluster.NodeSpec{Name: "n4", Region: "far"})...)
	const ttl = e2e.ShortTTL
	var killed []*cluster.Server
	st := c.Status()
	for _, r := range st.Map.Shards[0].Replicas {
		for _, n := range st.Map.Nodes {
			if s := c.Server(n.Name); n.Id == r.Node && s.GRPC != c.GRPC {
				killed = append(killed, s)
			}
		}
	}
	if !slices.Contains(killed, c.Servers[3]) || len(killed) != 2 {
		t.Fatalf("the meta shard should have one of three replicas in the second region; it has %v",
			st.Map.Shards[0].Replicas)
	}
	o := e2e.Admin{T: t, Endpoints: []string{c.GRPC}}
	const change = "shard balance set --replace-after 11m --yes --request-timeout 2s"
	o.Do(change+" --request-timeout 30s", "replace-after 11m")

	names := c.NamePerShard("probe/")
	holder := e2e.Open(t, "holder", ttl, c.GRPC)
	var held []*mortise.Grant
	for _, name := range names {
		held = append(held, e2e.Lock(t, holder, name, ttl))
	}
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 20, TTL: ttl, Think: 200 * time.Millisecond, Names: 8, Contested: 10,
		Timeout: 20 * time.Second}, c.GRPC)
	led := 0
	for _, s := range c.Leaders() {
		if slices.Contains(killed, s) {
			led++
		}
	}
	c.Kill(killed...)
	started, before := time.Now(), l.Pairs.Load()
	dead, tokens := e2e.StartHolder(t, e2e.HolderSpec{
		Endpoints: []string{c.GRPC}, Owner: "dead", TTL: ttl, Names: []string{"dead"},
	})
	dead.Kill()
	if g := e2e.Lock(t, holder, "dead", 3*ttl); uint64(g.Token()) <= tokens["dead"] {
		t.Errorf("token %d after %d", g.Token(), tokens["dead"])
	} else {
		e2e.Release(t, g)
	}
	for _, name := range names {
		e2e.Release(t, e2e.Lock(t, holder, name+"/new", ttl))
	}
	e2e.Pause(t.Context(), e2e.Pick(0, time.Minute)-time.Since(started))
	o.WantNoMetaLeader(change)
	e2e.ReleaseAll(t, held)
	e2e.Figure(t, "no meta quorum for %v, leaders of %d shards killed: %d pairs completed, %d locks held throughout",
		time.Since(started).Round(time.Second), led, l.Pairs.Load()-before, len(held))

	c.Restart(killed...)
	cluster.Eventually(t, time.Minute, "a placement change to succeed", func() error {
		_, err := o.Try(change)
		return err
	})
	l.Stop()
}
