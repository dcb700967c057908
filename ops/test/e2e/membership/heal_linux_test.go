//go:build system

package membership

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/placement"
)

// awaitVoters waits until every shard has the given number of voters and no replica is moving.
func awaitVoters(c *cluster.Cluster, want int) {
	c.T.Helper()
	cluster.Eventually(c.T, 2*time.Minute, fmt.Sprint(want, " voters in every shard"), func() error {
		time.Sleep(250 * time.Millisecond)
		m := c.Status().Map
		if i := slices.IndexFunc(m.Shards, func(s *placementv1.Shard) bool { return len(s.Replicas) != want }); i >= 0 {
			return fmt.Errorf("shard %d has the replicas %v", m.Shards[i].Id, m.Shards[i].Replicas)
		}
		if len(m.Operators) > 0 {
			return fmt.Errorf("%d operators are running", len(m.Operators))
		}
		return nil
	})
}

// TestShrinkAndRegrow stops the two nodes of one zone without decommissioning them, and later a third of five.
func TestShrinkAndRegrow(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 5)
	c.GRPC, c.HTTP = c.Servers[1].GRPC, c.Servers[1].HTTP
	in, held := &fixture.Incident{Cluster: c, Kind: diagnosis.NoFaultTolerance}, e2e.HoldEveryShard(c)
	awaitRisk := func(want bool) {
		t.Helper()
		cluster.Eventually(t, time.Minute, "the fault tolerance to change", func() error {
			if h := c.Status().Health; len(h.ShardsAtRisk) > 0 != want {
				return fmt.Errorf("shards at risk: %v; %s", h.ShardsAtRisk, h.Summary)
			}
			return nil
		})
	}
	awaitRisk(false)

	lost := []*cluster.Server{c.Servers[0], c.Servers[3]}
	rest := []*cluster.Server{c.Servers[1], c.Servers[2], c.Servers[4]}
	c.Signal(syscall.SIGTERM, lost...)
	c.WaitExited(lost...)
	awaitRisk(true)
	c.WaitReady(rest...)
	e2e.RequireMatch(t, in.Shell("mortise cluster diagnose", 3), `(?is)critical.*One more failure.* on n1, n4 `)

	in.Shell("mortise shard balance set --replace-after 10s --yes", 0)
	awaitVoters(c, 3)
	awaitRisk(false)
	if found, _ := in.Diagnose(); len(found) > 0 {
		t.Errorf("after the repair: %v", found)
	}
	e2e.RequireMatch(t, in.Shell("mortise cluster status", 0), "2 of 5 nodes are down: n1, n4")
	c.Kill(rest[2])
	e2e.ReleaseAll(t, held)
	held = e2e.HoldEveryShard(c)

	c.Restart(append(lost, rest[2])...)
	awaitVoters(c, 5)
	in.Shell("mortise cluster status --wait 1m", 0)
	e2e.ReleaseAll(t, held)
}

// TestPromoteToAddedRegion adds a fallback region, which has no lock shard when the first region is lost. That
// region later returns with its data.
func TestPromoteToAddedRegion(t *testing.T) {
	t.Parallel()
	in := func(region string) (specs []cluster.NodeSpec) {
		for i := range 3 {
			specs = append(specs, cluster.NodeSpec{Name: fmt.Sprint(region, i+1), Region: region})
		}
		return specs
	}
	c := fixture.StorageCluster{Cluster: cluster.New(t)}
	eu := c.AddNodes(in("eu")...)
	c.Launch(eu...)
	c.Init("--shards", "1")
	c.Await("pin set pay/ eu --yes", "pay/")
	before := c.Token("pay/1")
	us := c.AddNodes(in("us")...)
	c.Restart(us...)
	c.GRPC = us[0].GRPC
	cluster.Eventually(t, time.Minute, "the meta shard to span both regions", func() error {
		if m := c.Status().Map; len(m.Shards[0].Replicas) != 5 || len(m.Operators) > 0 {
			return fmt.Errorf("replicas %v", m.Shards[0].Replicas)
		}
		return nil
	})
	confirm := " --reason lost --yes --cluster " + c.Status().Map.ClusterId

	c.Kill(eu...)
	c.Await("recover --shard 0 --unsafe"+confirm, "recovered with one replica")
	e2e.Admin{T: t, Endpoints: []string{c.GRPC}}.Do("pin promote pay/ us"+confirm, "")
	if after := c.Token("pay/1"); after <= before || after > placement.TokenClock(time.Now()) {
		t.Errorf("got token %d after %d, at clock %d", after, before, placement.TokenClock(time.Now()))
	}

	// The old region has a quorum of its old shards, but must follow the promotion when it returns.
	held := e2e.Lock(t, e2e.Open(t, "holder", 10*time.Minute, c.GRPC), "pay/1", time.Minute)
	c.Restart(eu...)
	for _, s := range eu {
		o := e2e.Describe(t, s.HTTP, "pay/1")
		if o["holder"] != "holder" || o.Number(t, "token") != uint64(held.Token()) {
			t.Errorf("%s shows %v, want the hold with token %d", s.Name, o, held.Token())
		}
	}
}

// TestGossipWithoutSeeds leaves all nodes with a gossip seed that is gone, and a gateway with such a seed too. One
// node, which has no replica of the meta shard, returns at a new address, and needs gossip to learn of new maps.
func TestGossipWithoutSeeds(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 4)
	g := c.StartGateway("g1", cluster.FreeAddr(t))
	gone, meta := cluster.FreeAddr(t), c.Status().Map.Shards[0]
	nodes := c.Servers[:4]
	moved := nodes[slices.IndexFunc(nodes, func(s *cluster.Server) bool {
		id := c.NodeID(s)
		return !slices.ContainsFunc(meta.Replicas, func(r *placementv1.Replica) bool { return r.Node == id })
	})]
	c.Kill(c.Servers...)
	for _, s := range c.Servers {
		text := string(e2e.Must(os.ReadFile(s.ConfigFile))(t))
		text = regexp.MustCompile(`(join|seeds): \[.*\]`).ReplaceAllString(text, "$1: ["+gone+"]")
		if s == moved {
			text = strings.Replace(text, s.Listen, cluster.FreeAddr(t), 1)
			text = strings.Replace(text, s.Gossip.Listen, cluster.FreeAddr(t), 1)
		}
		if err := os.WriteFile(s.ConfigFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c.Launch(c.Servers...)
	c.WaitReady(c.Servers...)
	c.GRPC = g.GRPC
	in := &fixture.Incident{Cluster: c}
	in.Shell("mortise cluster status --wait 1m", 0)
	in.Shell("mortise node drain --yes --wait 30s "+moved.Name, 0) // waits until the node has the new map
	e2e.ReleaseAll(t, e2e.HoldEveryShard(c))
}

// TestExpiredCertificateMovesLeaders lets a node's certificate expire. Its open connections still work, but a gateway
// that reconnects could no longer reach its leaders.
func TestExpiredCertificateMovesLeaders(t *testing.T) {
	t.Parallel()
	c := cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	c.SpreadLeaders()
	s, held := c.Servers[2], e2e.HoldEveryShard(c)
	base := filepath.Join(c.Dir, s.Name, "node")
	pair := e2e.Must(c.CA.IssueNode(s.Name, []string{"127.0.0.1"}, 8*time.Second))(t)
	if err := certauth.WritePair(pair, base+".crt", base+".key"); err != nil {
		t.Fatal(err)
	}
	s.Proc.WaitLog(t, "impaired.*certificate has expired", time.Minute)
	cluster.Eventually(t, 20*time.Second, "the handover", func() error {
		for id, leader := range c.Leaders() {
			if leader == s {
				return fmt.Errorf("%s still leads shard %d", s.Name, id)
			}
		}
		return nil
	})
	e2e.ReleaseAll(t, held)
}
