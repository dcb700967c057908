//go:build system

package membership

import (
	"fmt"
	"net/http"
	"slices"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// holdThroughGateway holds a lock in each shard through a standalone gateway, which the harness then queries too.
func holdThroughGateway(c *cluster.Cluster) (held []*mortise.Grant) {
	g := c.StartGateway("edge", cluster.FreeAddr(c.T))
	c.GRPC, c.HTTP = g.GRPC, g.HTTP
	client := e2e.Open(c.T, "holder", 10*time.Second, g.GRPC)
	for _, name := range c.NamePerShard("held/") {
		held = append(held, e2e.Lock(c.T, client, name, 20*time.Second))
	}
	return held
}

func requireCleanExit(t *testing.T, within time.Duration, servers ...*cluster.Server) {
	t.Helper()
	for _, s := range servers {
		if status := s.Proc.Wait(t, within); status != 0 {
			t.Fatalf("%s exited with status %d", s.Name, status)
		}
	}
}

// requireWaiting waits until the cluster's status says that s waits to stop because of the node that is down.
func requireWaiting(c *cluster.Cluster, s, down *cluster.Server) {
	c.T.Helper()
	cluster.Eventually(c.T, time.Minute, s.Name+" to wait for "+down.Name, func() error {
		if !s.Proc.Running() {
			c.T.Fatalf("%s has exited while %s is down", s.Name, down.Name)
		}
		return e2e.WantText(c.Status().Health.Summary, "need it for their quorum while "+down.Name+" is down")
	})
}

// TestStopReplacesHosts replaces each node by one with a new name, as an instance group does, with default settings.
func TestStopReplacesHosts(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	old := slices.Clone(c.Servers)
	held := holdThroughGateway(c)
	for _, s := range old {
		c.WaitReady(e2e.AddNode(c, "new-"+s.Name, s.Zone))
		time.Sleep(20 * time.Second)
		c.Signal(syscall.SIGTERM, s)
	}
	signaled := time.Now()
	requireCleanExit(t, 3*time.Minute, old...)
	e2e.Figure(t, "the last node exited after %v", time.Since(signaled).Round(time.Second))
	e2e.ReleaseAll(t, held)
	e2e.ReleaseAll(t, e2e.HoldEveryShard(c))
}

// TestStopAllVoters signals all old nodes at once, when the new ones have just joined.
func TestStopAllVoters(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	old := slices.Clone(c.Servers)
	held := holdThroughGateway(c)
	// The new nodes get no lock shard.
	e2e.Admin{T: t, Endpoints: []string{c.GRPC}}.Do("shard balance set --replicas 3 --yes", "")
	for _, s := range old {
		c.WaitReady(e2e.AddNode(c, "new-"+s.Name, s.Zone))
	}
	c.Signal(syscall.SIGTERM, old...)
	signaled := time.Now()
	requireCleanExit(t, 3*time.Minute, old...)
	e2e.Figure(t, "the last node exited after %v", time.Since(signaled).Round(time.Second))
	e2e.ReleaseAll(t, held)
}

// TestStopOnlyVoter replaces the node of a cluster of one by three.
func TestStopOnlyVoter(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 1)
	held := holdThroughGateway(c)
	c.Restart(c.AddNodes(cluster.NodeSpecs(4)[1:]...)...)
	c.Signal(syscall.SIGTERM, c.Servers[0])
	requireCleanExit(t, 3*time.Minute, c.Servers[0])
	e2e.ReleaseAll(t, held)
}

// TestStopReplacesOnlyNode replaces the host of a cluster of one twice. The second time, the map still lists the first.
func TestStopReplacesOnlyNode(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 1)
	old := c.Servers[0]
	held := holdThroughGateway(c)
	for _, name := range []string{"second", "third"} {
		successor := e2e.AddNode(c, name, old.Zone)
		c.WaitReady(successor)
		c.Signal(syscall.SIGTERM, old)
		requireCleanExit(t, time.Minute, old)
		old = successor
	}
	e2e.ReleaseAll(t, held)
}

// TestStopReplacesThirdRegion replaces the host of a single-node region. The new node must get the region's own shard,
// which owns no names, and its voters of the meta shard and of a shard that spans the regions.
func TestStopReplacesThirdRegion(t *testing.T) {
	t.Parallel()
	c := launchRegions(cluster.NewSecure(t), "ap1", "ap2", "ap3", "eu1", "eu2", "eu3", "us1").Cluster
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	e2e.Must(c.Placement().SetPin(t.Context(),
		&placementv1.SetPinRequest{Prefix: "pay/", Region: "eu", SurvivesRegion: new(true), Actor: "ann"}))(t)
	awaitVoters := func(name string) {
		cluster.Eventually(t, time.Minute, "three voters on "+name, func() error {
			m, id, voters := c.Status().Map, c.NodeID(c.Server(name)), 0
			for _, s := range m.Shards {
				if placement.ReplicaOn(s, id) != nil {
					voters++
				}
			}
			if voters != 3 || len(m.Operators)+len(m.Migrations) > 0 {
				return fmt.Errorf("the shards are %v", m.Shards)
			}
			return nil
		})
	}
	awaitVoters("us1")
	held := e2e.Lock(t, e2e.OpenNamed(c, "holder"), "pay/1", time.Minute)
	c.WaitReady(launchRegions(c, "us2").Server("us2"))
	c.Signal(syscall.SIGTERM, c.Server("us1"))
	requireCleanExit(t, time.Minute, c.Server("us1"))
	awaitVoters("us2")
	e2e.Release(t, held)
}

// TestStopRegion uninstalls the one of two regions that has the majority of the meta shard.
func TestStopRegion(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	specs := cluster.NodeSpecs(6)
	for i := range specs {
		specs[i].Region = []string{"eu", "us"}[i/3]
	}
	c.Launch(c.AddNodes(specs...)...)
	c.Init("--shards", "2")
	c.WaitReady(c.Servers...)
	c.GRPC = c.Servers[3].GRPC
	c.Signal(syscall.SIGTERM, c.Servers[:3]...)
	requireCleanExit(t, 2*time.Minute, c.Servers[:3]...)
	// This command needs the meta shard.
	e2e.Admin{T: t, Endpoints: []string{c.GRPC}}.Do("shard balance set --replace-after 1h --yes", "")
}

// TestStopWhileRegionIsDown signals a voter of a shard that spans three regions, of which one is down. The voter there
// cannot be replaced, so the stopping node's own replica must move.
func TestStopWhileRegionIsDown(t *testing.T) {
	t.Parallel()
	c := launchRegions(cluster.NewSecure(t), "ap1", "eu1", "us1", "us2", "us3").Cluster
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	e2e.Must(c.Placement().SetPin(t.Context(),
		&placementv1.SetPinRequest{Prefix: "pay/", Region: "us", SurvivesRegion: new(true), Actor: "ann"}))(t)
	var voter *cluster.Server
	cluster.Eventually(t, time.Minute, "the shard of the pin", func() error {
		m := c.Status().Map
		s := m.Shards[len(m.Shards)-1]
		if !s.SurvivesRegion || len(s.Owns) == 0 || len(m.Migrations) > 0 {
			return fmt.Errorf("the last shard is %v", s)
		}
		for _, r := range s.Replicas {
			if n := placement.NodeByID(m, r.Node); n.Region == "us" {
				voter = c.Server(n.Name)
			}
		}
		return nil
	})
	held := e2e.Lock(t, e2e.OpenNamed(c, "holder"), "pay/1", time.Minute)
	c.Kill(c.Server("eu1"))
	c.Signal(syscall.SIGTERM, voter)
	requireCleanExit(t, time.Minute, voter)
	e2e.Release(t, held)
}

// TestStopTwoOfThree signals two nodes together. Exactly one may exit, and the other when that one is back.
func TestStopTwoOfThree(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	held := e2e.HoldEveryShard(c)
	for _, gap := range []time.Duration{0, 0, 2 * time.Millisecond, 100 * time.Millisecond} {
		first, second := c.Servers[1], c.Servers[2]
		c.Signal(syscall.SIGTERM, first)
		time.Sleep(gap)
		c.Signal(syscall.SIGTERM, second)
		select {
		case <-first.Proc.Done:
		case <-second.Proc.Done:
			first, second = second, first
		case <-time.After(time.Minute):
			t.Fatal("neither node has exited")
		}
		requireWaiting(c, second, first)
		c.Restart(first)
		requireCleanExit(t, time.Minute, second)
		c.Restart(second)
	}
	e2e.ReleaseAll(t, held)
}

// TestStopWhilePeerIsDown signals a node just after another has failed, when the leaders still count that as active.
func TestStopWhilePeerIsDown(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]syscall.Signal{"killed": syscall.SIGKILL, "hung": syscall.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			c := cluster.Start(t, 3)
			n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
			held := e2e.HoldEveryShard(c)
			c.Signal(fault, n3)
			c.Signal(syscall.SIGTERM, n2)
			requireWaiting(c, n2, n3)
			n2.Proc.WaitLog(t, "waiting to stop.*n3 is down", time.Minute)
			e2e.RequireMatch(t, (&fixture.Incident{Cluster: c}).Shell("mortise cluster diagnose", 3),
				"n2 has received SIGTERM")
			if code, body, err := c.Get(n2.HTTP, "/livez"); code != http.StatusOK {
				t.Errorf("/livez of the waiting node: %d %s %v", code, body, err)
			}
			e2e.ReleaseAll(t, held)

			// Neither a repeated SIGTERM nor a brief loss of the quorum ends the wait.
			c.Signal(syscall.SIGTERM, n2)
			c.Kill(n1)
			time.Sleep(5 * time.Second)
			c.Restart(n1)
			requireWaiting(c, n2, n3)

			c.Signal(syscall.SIGINT, n2)
			requireCleanExit(t, time.Minute, n2)
			c.Signal(syscall.SIGTERM, n1)
			requireCleanExit(t, 20*time.Second, n1)
		})
	}
}

// TestStopEverything signals all nodes, first together, and then the last one only when another waits.
func TestStopEverything(t *testing.T) {
	t.Parallel()
	const soon = 12 * time.Second // less than stoprule.MaxTransientOutage
	c := cluster.Start(t, 3)
	c.Signal(syscall.SIGTERM, c.Servers...)
	requireCleanExit(t, soon, c.Servers...)

	c.Restart(c.Servers...)
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	c.Signal(syscall.SIGTERM, n3)
	requireCleanExit(t, soon, n3)
	c.Signal(syscall.SIGTERM, n2)
	requireWaiting(c, n2, n3)
	c.Signal(syscall.SIGTERM, n1)
	requireCleanExit(t, soon, n1, n2)
}

// TestStopRollingRestart has one slow restart, and then signals each node as soon as the previous one is launched.
// Each zone has a node that could take over replicas.
func TestStopRollingRestart(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	nodes := c.AddNodes(cluster.NodeSpecs(6)...)
	c.Launch(nodes...)
	c.Init("--replicas", "3", "--shards", "4")
	c.WaitReady(nodes...)
	held, before := holdThroughGateway(c), fmt.Sprint(c.Status().Map.Shards)
	for i, s := range nodes {
		c.Signal(syscall.SIGTERM, s)
		requireCleanExit(t, time.Minute, s)
		if i > 0 {
			c.Launch(s)
			continue
		}
		time.Sleep(12 * time.Second) // long enough for a repair if a node were waiting, but not for an urgent one
		c.Restart(s)
	}
	c.WaitReady(nodes...)
	if after := fmt.Sprint(c.Status().Map.Shards); after != before {
		t.Errorf("replicas have moved:\nbefore %s\nafter  %s", before, after)
	}
	e2e.ReleaseAll(t, held)
}
