//go:build system

package upgrade

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/placement"
)

// The eras of startWithPast are named after the place from which a restarted node gets them.
const (
	snapshotEra = "snapshotted"
	logEra      = "logged"
)

// past is what a cluster must remember.
type past struct {
	Eras []*era
	// Map is the placement map after the last change.
	Map *placementv1.Map `json:"-"`
}

// startWithPast starts a cluster of one build, with three nodes in each of two regions and a standalone gateway.
func (c *testCluster) startWithPast(binary string) {
	c.T.Helper()
	nodes := c.addNodes(binary, "eu1", "eu2", "eu3", "us1", "us2", "us3", "us4")
	for _, s := range nodes {
		s.Env = []string{frequentSnapshots}
	}
	c.Launch(nodes...)
	c.eventually("the init", func() error {
		_, err := c.tryAdmin("server init --nodes %d --shards 1 --replicas 3 --name upgraded --yes", len(nodes))
		return err
	})
	c.WaitReady(nodes...)
	c.Restart(c.addGateway(binary))
	c.addEra(snapshotEra)

	c.T.Log("us4 is decommissioned, and us3 is replaced under its own name")
	c.admin("node decommission us4 --yes --wait %v", patience)
	c.discard(c.Server("us4"))
	us3 := c.Server("us3")
	lost := c.NodeID(us3)
	c.Kill(us3)
	c.must(os.RemoveAll(us3.DataDir))
	c.Restart(us3)
	c.awaitRemoval(lost)

	c.T.Log("all servers crash, and take no more periodic snapshots")
	c.Kill(c.Servers...)
	for _, s := range c.Servers {
		s.Env = nil
	}
	c.Restart(c.Servers...)

	c.T.Log("eu3 dies, and leaves by itself because it has the successor eu6")
	eu3 := c.Server("eu3")
	departed := c.NodeID(eu3)
	c.discard(eu3)
	// A driver of 0.2.0 that starts after the join of eu6 would not repair the meta shard until eu3 is dead.
	c.eventually("the meta shard to have its lasting leader", func() error {
		if s := c.Leaders()[0]; s == nil || s == eu3 || !strings.HasPrefix(s.Name, "eu") {
			return errors.New("no running node of its home region leads")
		}
		return nil
	})
	c.Restart(c.addNodes(binary, "eu6")...)
	c.awaitRemoval(departed)
	c.addEra(logEra)
}

func (c *testCluster) awaitRemoval(node uint64) {
	c.T.Helper()
	c.eventually("a node to leave", func() error {
		if n := placement.NodeByID(c.latestMap(), node); n != nil {
			return fmt.Errorf("%s is a member", n.Name)
		}
		return nil
	})
	c.awaitHealthy()
}

// checkPast checks the placement map, the replicas and every era. It calls the gateway c.GRPC, and tests the settings
// at every gateway.
func (c *testCluster) checkPast() {
	c.T.Helper()
	if got, want := lasting(c.latestMap()), lasting(c.past.Map); !proto.Equal(got, want) {
		c.T.Fatalf("the placement map has changed:\n got %v\nwant %v", got, want)
	}
	c.verify()
	for _, e := range c.past.Eras {
		for _, s := range c.Servers {
			c.must(c.checkSettings(e, s))
		}
		c.checkLocks(e)
		if e.Version >= 2 {
			c.checkVersion2(e)
		}
		if e.Version >= 3 {
			c.checkVersion3(e)
		}
	}
}

// lasting returns the parts of a map that neither a restart nor the balancer changes. The balancer merges a shard only
// after one leader of the meta shard has found it idle for ten minutes.
func lasting(m *placementv1.Map) *placementv1.Map {
	out := &placementv1.Map{ClusterId: m.ClusterId, Pins: m.Pins, Settings: m.Settings,
		Teams: m.Teams, Changes: m.Changes}
	identify := func(nodes []*placementv1.Node) (ids []*placementv1.Node) {
		for _, n := range nodes {
			ids = append(ids, &placementv1.Node{Id: n.Id, Name: n.Name, Region: n.Region, Zone: n.Zone, State: n.State})
		}
		return ids
	}
	out.Nodes, out.AbsentNodes = identify(m.Nodes), identify(m.AbsentNodes)
	for _, s := range m.Shards {
		if len(s.Owns) > 0 {
			out.Shards = append(out.Shards, &placementv1.Shard{Id: s.Id, Region: s.Region, Owns: s.Owns})
		}
	}
	return out
}

// nodes returns the servers other than the standalone gateway.
func (c *testCluster) nodes() []*cluster.Server {
	return slices.DeleteFunc(slices.Clone(c.Servers), func(s *cluster.Server) bool { return s.Name == gatewayName })
}
