package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestMetaShardStopped makes the meta shard lose its quorum while every lock shard keeps one. Placement
// changes must fail, but acquires, releases and lease expiry must keep working.
func TestMetaShardStopped(t *testing.T) {
	parallelUnlessLong(t)
	// The meta shard's replicas span both regions; lock shards stay in the first.
	c := cluster.StartNodes(t, append(cluster.NodeSpecs(3), cluster.NodeSpec{Name: "n4", Region: "far"})...)
	const ttl = shortTTL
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
	o := admin{t, []string{c.GRPC}}
	const change = "shard balance set --replace-after 11m --yes --request-timeout 2s"
	o.do(change+" --request-timeout 30s", "replace-after 11m")

	names := c.NamePerShard("probe/")
	holder := open(t, "holder", ttl, c.GRPC)
	var held []*mortise.Grant
	for _, name := range names {
		held = append(held, lock(t, holder, name, ttl))
	}
	l := startLoad(t, loadSpec{clients: 20, ttl: ttl, think: 200 * time.Millisecond, names: 8, contested: 10,
		timeout: 20 * time.Second}, c.GRPC)
	led := 0
	for _, s := range c.Leaders() {
		if slices.Contains(killed, s) {
			led++
		}
	}
	c.Kill(killed...)
	started, before := time.Now(), l.pairs.Load()
	dead, tokens := startHolder(t, holderSpec{
		Endpoints: []string{c.GRPC}, Owner: "dead", TTL: ttl, Names: []string{"dead"},
	})
	dead.Kill()
	if g := lock(t, holder, "dead", 3*ttl); uint64(g.Token()) <= tokens["dead"] {
		t.Errorf("token %d after %d", g.Token(), tokens["dead"])
	} else {
		release(t, g)
	}
	for _, name := range names {
		release(t, lock(t, holder, name+"/new", ttl))
	}
	pause(t.Context(), pick(0, time.Minute)-time.Since(started))
	o.wantNoMetaLeader(change)
	releaseAll(t, held)
	figure(t, "no meta quorum for %v, leaders of %d shards killed: %d pairs completed, %d locks held throughout",
		time.Since(started).Round(time.Second), led, l.pairs.Load()-before, len(held))

	c.Restart(killed...)
	cluster.Eventually(t, time.Minute, "a placement change to succeed", func() error {
		_, err := o.try(change)
		return err
	})
	l.stop()
}

// wantNoMetaLeader checks that a command fails, and names the cause. It repeats the command, because the gateway
// explains only shortly before the deadline, which a slow host can miss.
func (o admin) wantNoMetaLeader(command string) {
	o.t.Helper()
	cluster.Eventually(o.t, time.Minute, "an error that names the meta shard", func() error {
		out, err := o.try(command)
		if err == nil {
			o.t.Fatalf("%s succeeded without a quorum of the meta shard: %s", command, out)
		}
		return wantText(err.Error(), "the meta shard has no leader")
	})
}
