//go:build system

package failures

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
)

var _ = sample.Add(TestRecoverFromQuorumLoss)

// TestRecoverFromQuorumLoss kills two of three nodes and recovers all shards, including the meta shard, from the
// third. Holds and waits must survive, and new fencing tokens must exceed all old ones. The two nodes then
// restart together. Although they form a quorum of the old Raft groups, they must not serve stale state.
func TestRecoverFromQuorumLoss(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	id := c.Status().Map.ClusterId
	names := c.NamePerShard("probe/")
	// recover runs `mortise recover` against the surviving node.
	recover := func(args ...string) (out, errs string, status int) {
		t.Helper()
		return cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + c.GRPC}, append([]string{"recover"}, args...)...)
	}
	const ttl = 2 * time.Minute // longer than the test
	client := e2e.Open(t, "holder", ttl, c.GRPC)
	held := map[string]*mortise.Grant{}
	for _, name := range names {
		held[name] = e2e.Lock(t, client, name, 10*time.Second)
	}
	first := names[1]
	waited := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), ttl)
		defer cancel()
		g, err := e2e.Open(t, "waiter", ttl, c.GRPC).Lock(ctx, first)
		if err == nil && g.Token() <= held[first].Token() {
			err = fmt.Errorf("token %d after token %d", g.Token(), held[first].Token())
		}
		waited <- err
	}()
	e2e.AwaitWaiters(t, c.HTTP, first, 1)
	c.WaitCaughtUp(30 * time.Second) // a grant keeps its token only if the survivor knows that it committed

	if _, errs, status := recover("--unsafe", "--yes", "--cluster", id); status != 0 ||
		!strings.Contains(errs, "nothing to recover") {
		t.Fatalf("with all nodes up: exit status %d: %s", status, errs)
	}
	c.Kill(c.Servers[2])
	if _, errs, status := recover("--unsafe", "--yes", "--cluster", id, "--shard", "1"); status != 1 ||
		!strings.Contains(errs, "needs no recovery") {
		t.Fatalf("with quorum: exit status %d: %s", status, errs)
	}
	c.Kill(c.Servers[1])
	lost := time.Now()

	if _, errs, status := recover("--unsafe", "--yes"); status != 2 || !strings.Contains(errs, "--cluster") {
		t.Fatalf("--yes alone: exit status %d: %s", status, errs)
	}
	if _, errs, status := recover("--unsafe", "--yes", "--cluster", "00000000"); status != 1 ||
		!strings.Contains(errs, "nothing was changed") {
		t.Fatalf("with another cluster's id: exit status %d: %s", status, errs)
	}
	// Retry, because recovery is rejected until the shards have been leaderless for 5 s.
	cluster.Eventually(t, 30*time.Second, "mortise recover", func() error {
		out, errs, status := recover("--unsafe", "--yes", "--cluster", id[:8], "--reason", "test")
		if status != 0 {
			return fmt.Errorf("exit status %d: %s%s", status, out, errs)
		}
		return nil
	})
	e2e.Figure(t, "%d shards served again %v after the loss", len(names)+1,
		time.Since(lost).Round(100*time.Millisecond))

	for name, g := range held {
		if err := g.Err(); err != nil {
			t.Errorf("%s was lost: %v", name, err)
		}
		if o := e2e.Describe(t, c.HTTP, name); o["holder"] != "holder" || o.Number(t, "token") != uint64(g.Token()) {
			t.Errorf("%s was held with token %d: %v", name, g.Token(), o)
		}
	}
	e2e.Release(t, held[first])
	if err := <-waited; err != nil {
		t.Errorf("the waiter: %v", err)
	}
	second := names[2]
	e2e.Release(t, held[second])
	other := e2e.Open(t, "other", ttl, c.GRPC)
	g := e2e.Lock(t, other, second, 10*time.Second)
	if g.Token() <= held[second].Token()+1<<22 || uint64(g.Token()) > placement.TokenClock(time.Now()) {
		t.Errorf("got token %d, want one far enough above %d to exceed the lost ones, but not ahead of the clock",
			g.Token(), held[second].Token())
	}

	// In the stale state of these nodes, the first client still holds every lock.
	c.Restart(c.Servers[1], c.Servers[2])
	for _, s := range c.Servers {
		if o := e2e.Describe(t, s.HTTP, second); o["holder"] != "other" || o.Number(t, "token") != uint64(g.Token()) {
			t.Errorf("Describe at %s of %s: want token %d, got %v", s.Name, second, g.Token(), o)
		}
	}
	for _, n := range c.Status().Nodes[1:] {
		for _, r := range n.Replicas {
			if r.Role == "LEADER" {
				t.Errorf("node %d leads shard %d again", n.Node, r.Shard)
			}
		}
	}
	cluster.Eventually(t, 2*time.Minute, "three replicas of each shard", func() error {
		for _, s := range c.Status().Map.Shards {
			if len(s.Replicas) != 3 || s.Replicas[2].Learner {
				return fmt.Errorf("%v", s)
			}
		}
		return nil
	})
	c.WaitCaughtUp(30 * time.Second)
	for name, g := range held {
		if name != first && name != second {
			e2e.Release(t, g)
		}
	}
}

// TestRecoverFromLossOfTwoRegions recovers a lock with the survival goal region in the last of three regions. Two of
// that region's nodes have no replica of the recovered meta shard, and must learn of the recovery from a peer. Until
// then they reject the recovered node, which must cost the shards of that region no hold.
func TestRecoverFromLossOfTwoRegions(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	specs := cluster.NodeSpecs(5)
	for i, region := range []string{"ap", "ap", "ap", "eu", "us"} {
		specs[i].Region = region
	}
	c := cluster.StartNodes(t, specs...)
	id := c.Status().Map.ClusterId
	survivors := cluster.Endpoints(c.Servers[:3])
	a := e2e.Admin{T: t, Endpoints: survivors}
	a.Do("pin set primary/ eu --survive region --yes --wait 1m", "are in region eu")
	client := e2e.Open(t, "holder", 2*time.Minute, survivors...)
	held := e2e.Lock(t, client, "primary/db", 10*time.Second)
	var local []*mortise.Grant
	for i, endpoint := range survivors {
		client := e2e.OpenWith(t, mortise.Config{Endpoints: []string{endpoint}})
		for j := range 10 {
			local = append(local, e2e.Lock(t, client, fmt.Sprint("local/", i, "/", j), 10*time.Second))
		}
	}
	c.WaitCaughtUp(30 * time.Second)

	c.Kill(c.Servers[3:]...)
	shards := "0"
	for _, s := range c.Status().Map.Shards {
		if s.SurvivesRegion {
			shards += fmt.Sprint(",", s.Id)
		}
	}
	// Recovery is rejected until the shards have been leaderless for 5 s. Once accepted, it must succeed.
	cluster.Eventually(t, 30*time.Second, "mortise recover", func() error {
		out, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin),
			"recover", "--unsafe", "--yes", "--cluster", id, "--shard", shards)
		if status != 0 && strings.Contains(errs, "no leader yet") {
			t.Fatal(errs)
		}
		if status != 0 {
			return fmt.Errorf("exit status %d: %s%s", status, out, errs)
		}
		return nil
	})

	a.Do("pin set primary/ ap --yes --wait 20s", "are in region ap, with the survival goal region")
	e2e.Release(t, held)
	if g := e2e.Lock(t, client, "primary/db", 10*time.Second); g.Token() <= held.Token() {
		t.Errorf("got token %d after %d", g.Token(), held.Token())
	}
	time.Sleep(10 * time.Second) // the default TTL
	e2e.ReleaseAll(t, local)
}
