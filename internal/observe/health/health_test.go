package health

import (
	"fmt"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// fixture is a healthy cluster of three nodes in which n1 leads the meta shard and one lock shard.
type fixture struct {
	m     *placementv1.Map
	nodes []*placementv1.NodeStatus
}

func newFixture() fixture {
	f := fixture{m: &placementv1.Map{Shards: []*placementv1.Shard{
		{Region: "eu"}, {Id: 1, Region: "eu", Owns: []*placementv1.Selector{{HashLast: 1}}}}}}
	for id := uint64(1); id <= 3; id++ {
		f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: id, Name: fmt.Sprint("n", id), Region: "eu"})
		n := &placementv1.NodeStatus{Node: id, Reachable: true, UptimeMs: 60_000}
		f.nodes = append(f.nodes, n)
		for i, s := range f.m.Shards {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: id, Node: id})
			n.Replicas = append(n.Replicas, &placementv1.ReplicaStatus{Shard: s.Id, Replica: id, Role: "FOLLOWER",
				Term: 5, CommitIndex: 9000, PastCommitIndex: 100})
			l := f.replica(i, 1)
			l.Role = "LEADER"
			l.Voters = append(l.Voters,
				&placementv1.VoterProgress{Replica: id, Node: id, Active: true, Replicating: true})
		}
	}
	return f
}

func (f fixture) replica(shard, node int) *placementv1.ReplicaStatus {
	return f.nodes[node-1].Replicas[shard]
}

func (f fixture) kill(node uint64) { f.nodes[node-1] = &placementv1.NodeStatus{Node: node} }

// cut makes the probes from one node to another fail.
func (f fixture) cut(from, to uint64) {
	f.nodes[from-1].Links = append(f.nodes[from-1].Links,
		&placementv1.Link{Node: to, Failure: placementv1.LinkFailure_LINK_FAILURE_UNREACHABLE})
}

// doubt sets the standing of one node's link to another.
func (f fixture) doubt(from, to uint64, standing placementv1.LinkStanding) {
	f.nodes[from-1].Links = append(f.nodes[from-1].Links, &placementv1.Link{Node: to, Standing: standing})
}

// certify gives a node a gateway on a host, and a certificate for the given hosts.
func (f fixture) certify(node int, gateway string, hosts ...string) {
	f.m.Nodes[node-1].GatewayAddress = gateway + ":7420"
	f.nodes[node-1].Certificates = []*placementv1.Certificate{{File: "cert_file", Hosts: hosts}}
}

func TestEvaluate(t *testing.T) {
	const (
		under   = "DEGRADED serving; 1 of 2 shards are under-replicated: 1"
		lagging = "DEGRADED serving; 1 of 2 shards have a lagging replica: 1"
		healthy = "HEALTHY healthy"
	)
	oneVoter := func(f fixture) { f.replica(1, 1).Voters = f.replica(1, 1).Voters[:1] }
	for _, c := range []struct {
		name   string
		change func(fixture)
		want   string
	}{
		{"no fault", func(fixture) {}, healthy},
		{"follower sampled before a busy leader", func(f fixture) { f.replica(1, 3).CommitIndex = 100 }, healthy},
		{"deposed leader", func(f fixture) { f.replica(1, 3).Role, f.replica(1, 3).Term = "LEADER", 4 }, healthy},
		{"new shard", func(f fixture) { oneVoter(f); f.m.Shards[1].Owns = nil }, healthy},
		{"replaced nodes", func(f fixture) {
			f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 4, Region: "eu"})
			f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 5, Region: "eu"})
			f.m.Surplus = map[string]uint32{"eu": 2}
		}, healthy},
		{"lost node without replicas", func(f fixture) {
			f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 4, Name: "n4", Region: "eu"})
		}, "DEGRADED serving; 1 of 4 nodes are down: n4"},
		{"one voter", oneVoter, under},
		{"names in a single-node region", func(f fixture) {
			oneVoter(f)
			f.m.Nodes[1].Region, f.m.Nodes[2].Region = "us", "ap"
		}, "DEGRADED serving; 1 of 2 shards have no redundancy: 1"},
		{"two voters in a region of two nodes", func(f fixture) {
			f.replica(1, 1).Voters, f.m.Nodes[2].Region = f.replica(1, 1).Voters[:2], "us"
		}, "DEGRADED serving; 1 of 2 shards have no redundancy: 1"},
		{"too few regions for the goal", func(f fixture) { f.m.Shards[1].SurvivesRegion = true },
			"DEGRADED serving; 1 of 2 shards do not meet their survival goal: 1"},
		{"two zones", func(f fixture) { f.m.Nodes[0].Zone, f.m.Nodes[1].Zone, f.m.Nodes[2].Zone = "a", "a", "b" },
			healthy + "; region eu may not survive the loss of a zone"},
		{"voter cut off from its leader", func(f fixture) { f.replica(1, 1).Voters[2].Active = false }, under},
		{"node hosts another replica", func(f fixture) { f.replica(1, 3).Replica = 9 }, under},
		{"voter lost one entry", func(f fixture) { f.replica(1, 3).CommitIndex = 99 }, lagging},
		{"voter needs a snapshot", func(f fixture) { f.replica(1, 1).Voters[2].Replicating = false }, lagging},
		{"node down", func(f fixture) { f.kill(3) },
			"DEGRADED serving; 1 of 3 nodes are down: n3; 2 of 2 shards are under-replicated: 0, 1"},
		{"link down", func(f fixture) { f.cut(2, 1) },
			"DEGRADED serving; 1 of 3 links between nodes are down: n1 to n2"},
		{"link to a node that has just started", func(f fixture) { f.cut(2, 1); f.nodes[0].UptimeMs = 900 }, healthy},
		{"late link", func(f fixture) { f.doubt(3, 1, late) },
			"DEGRADED serving; 1 of 3 links between nodes have been late: n1 to n3"},
		{"untested link", func(f fixture) { f.doubt(3, 1, untested) }, healthy},
		{"disk full", func(f fixture) { f.nodes[1].LowOnSpace = true },
			"DEGRADED serving; 1 of 3 nodes have a nearly full disk: n2"},
		{"node not ready", func(f fixture) { f.nodes[1].NotReady = "stopping" },
			"DEGRADED serving; 1 of 3 nodes are not ready: n2 (stopping)"},
		{"writes fail", func(f fixture) { f.nodes[1].WriteError = "read-only file system" },
			"DEGRADED serving; 1 of 3 nodes are not ready: n2 (writes to its data directory fail)"},
		{"certificate for another host", func(f fixture) {
			f.certify(1, "10.0.0.1", "10.0.0.1", "locks.test")
			f.certify(2, "10.0.0.2", "10.0.0.1", "locks.test")
		}, "DEGRADED serving; 1 of 3 nodes are not ready: n2 (its certificate is not valid for 10.0.0.2)"},
		{"certificate without hosts", func(f fixture) { f.certify(1, "n1.test", "n1.test"); f.certify(2, "n2.test") },
			"DEGRADED serving; 1 of 3 nodes are not ready: n2 (its certificate is not valid for n2.test)"},
		{"upgrade, in which builds report different hosts", func(f fixture) {
			f.certify(1, "n1.test", "n1.test")
			f.certify(2, "n2.test")
			f.nodes[0].Version = "v2"
		}, healthy},
		{"upgrade between builds without a version", func(f fixture) {
			f.certify(1, "n1.test", "n1.test")
			f.certify(2, "n2.test")
			f.nodes[0].MaxClusterVersion = 2
		}, healthy},
		{"other spellings of a host", func(f fixture) {
			f.certify(1, "10.0.0.1", "10.0.0.1")
			f.certify(2, "N2.locks.test", "*.locks.test")
			f.certify(3, "[fd00:0::3]", "fd00::3")
		}, healthy},
		{"certificates for a load balancer", func(f fixture) {
			f.certify(1, "10.0.0.1", "locks.test")
			f.certify(2, "10.0.0.2", "locks.test")
		}, healthy},
		{"certificate of a node without a gateway", func(f fixture) {
			f.certify(1, "10.0.0.1", "10.0.0.1")
			f.certify(2, "10.0.0.2")
			f.m.Nodes[1].GatewayAddress = ""
		}, healthy},
		{"spare without leader", func(f fixture) { f.replica(1, 1).Role, f.m.Shards[1].Owns = "FOLLOWER", nil },
			"DEGRADED serving; 1 of 2 shards have no leader: 1; those shards own no names"},
		{"one voter down and one lagging", func(f fixture) {
			f.replica(1, 1).Voters[1].Active, f.replica(1, 3).CommitIndex = false, 1
		}, "UNAVAILABLE 1 of 2 shards have no quorum: 1"},
		{"meta shard without leader", func(f fixture) { f.replica(0, 1).Role = "CANDIDATE" },
			"UNAVAILABLE 1 of 2 shards have no leader: 0; " +
				"locks are served, but placement cannot change without the meta shard (0)"},
		{"no quorum anywhere", func(f fixture) { f.kill(2); f.kill(3); f.replica(0, 1).Role = "CANDIDATE" },
			"UNAVAILABLE 1 of 2 shards have no leader: 0; 1 of 2 shards have no quorum: 1; " +
				"2 of 3 nodes are down: n2, n3"},
		{"balancer paused", func(f fixture) {
			f.m.Settings = &placementv1.Settings{Balance: &placementv1.Balance{PausedBy: "ann"}}
		},
			healthy + "; the balancer is paused by ann"},
	} {
		f := newFixture()
		c.change(f)
		h := Evaluate(f.m, f.nodes).Health
		if got := strings.TrimPrefix(h.State.String(), "HEALTH_STATE_") + " " + h.Summary; got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

// TestNewShardIsUnderReplicated checks the shard's own state. TestEvaluate shows that the cluster stays healthy.
func TestNewShardIsUnderReplicated(t *testing.T) {
	f := newFixture()
	f.replica(1, 1).Voters, f.m.Shards[1].Owns = f.replica(1, 1).Voters[:1], nil
	if got := Evaluate(f.m, f.nodes).Shards[1].State; got != placementv1.ShardState_SHARD_STATE_UNDER_REPLICATED {
		t.Errorf("got %v", got)
	}
}

// TestSoleRelayIsARisk cuts the link between two of three voters, which then have a quorum only through the third.
func TestSoleRelayIsARisk(t *testing.T) {
	f := newFixture()
	f.cut(1, 2)
	if got := Evaluate(f.m, f.nodes).Health.ShardsAtRisk; len(got) != 2 {
		t.Errorf("with one relay: got %v, want both shards", got)
	}
	f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 4, Name: "n4", Region: "eu"})
	f.nodes = append(f.nodes, &placementv1.NodeStatus{Node: 4, Reachable: true, UptimeMs: 60_000})
	if got := Evaluate(f.m, f.nodes).Health.ShardsAtRisk; len(got) != 0 {
		t.Errorf("with two relays: got %v, want none", got)
	}
	f.cut(4, 2)
	if got := Evaluate(f.m, f.nodes).Health.ShardsAtRisk; len(got) != 2 {
		t.Errorf("with one usable relay: got %v, want both shards", got)
	}
}

func TestLateLinkIsARisk(t *testing.T) {
	for standing, want := range map[placementv1.LinkStanding]int{untested: 0, late: 2} {
		f := newFixture()
		f.doubt(1, 3, standing)
		if got := Evaluate(f.m, f.nodes).Health.ShardsAtRisk; len(got) != want {
			t.Errorf("%v: got the shards %v at risk, want %d", standing, got, want)
		}
	}
}

// TestNeeds asks whether n2 is needed. A lossy node also appears to be down or to lag in some samples.
func TestNeeds(t *testing.T) {
	for name, c := range map[string]struct {
		change func(fixture)
		want   bool
	}{
		"healthy":          {func(fixture) {}, false},
		"own link is late": {func(f fixture) { f.doubt(1, 2, late) }, false},
		"peer is late":     {func(f fixture) { f.doubt(1, 3, late) }, true},
		"peer is down":     {func(f fixture) { f.kill(3) }, true},
		"peer lags":        {func(f fixture) { f.replica(1, 3).CommitIndex = 1 }, true},
		"peer is drained":  {func(f fixture) { f.m.Nodes[2].State = placementv1.NodeState_NODE_STATE_DRAINING }, true},
	} {
		f := newFixture()
		c.change(f)
		if got := NewCluster(f.m, f.nodes).Needs(2); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestSingleVoterIsARiskUnlessIntended(t *testing.T) {
	f := newFixture()
	f.replica(1, 1).Voters = f.replica(1, 1).Voters[:1]
	if got := Evaluate(f.m, f.nodes).Health.ShardsAtRisk; len(got) != 1 {
		t.Errorf("in a region of three nodes: got %v, want shard 1", got)
	}
	f.m.Nodes[1].Region, f.m.Nodes[2].Region = "us", "us"
	if got := Evaluate(f.m, f.nodes).Health.ShardsAtRisk; len(got) != 1 {
		t.Errorf("in a region of one node: got %v, want shard 1", got)
	}
	f.m.Nodes = f.m.Nodes[:1]
	if h := Evaluate(f.m, f.nodes).Health; len(h.ShardsAtRisk) != 0 || !strings.Contains(h.Summary, "no redundancy") {
		t.Errorf("in a cluster of one node: got %v, want only a remark", h)
	}
}

func TestMajorityInOneOfThreeZones(t *testing.T) {
	f := newFixture()
	f.m.Nodes[0].Zone, f.m.Nodes[1].Zone, f.m.Nodes[2].Zone = "a", "a", "b"
	f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 4, Name: "n4", Region: "eu", Zone: "c"})
	f.nodes = append(f.nodes, &placementv1.NodeStatus{Node: 4, Reachable: true})
	const want = "serving; 2 of 2 shards have a majority in one zone: 0, 1"
	if got := Evaluate(f.m, f.nodes).Health.Summary; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	// The balancer does not spread the shards in these layouts.
	for _, zones := range [][2]string{{"a", "a"}, {"b", "b"}, {"b", ""}} {
		f.m.Nodes[2].Zone, f.m.Nodes[3].Zone = zones[0], zones[1]
		if h := Evaluate(f.m, f.nodes).Health; h.State != placementv1.HealthState_HEALTH_STATE_HEALTHY {
			t.Errorf("with the zones a, a and %q: got %q", zones, h.Summary)
		}
	}
}

func TestDeadRegionIsNotServing(t *testing.T) {
	f := newFixture()
	f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 4, Name: "n4", Region: "us"})
	if got, want := Evaluate(f.m, f.nodes).Regions[1].Summary, "1 of 1 nodes are down: n4"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestShardThatSpansRegionsCountsAtHome(t *testing.T) {
	f := newFixture()
	f.m.Nodes[1].Region, f.m.Nodes[2].Region, f.m.Shards[1].SurvivesRegion = "us", "za", true
	f.replica(1, 1).Holds = 7
	f.kill(3)
	regions := Evaluate(f.m, f.nodes).Regions
	const want = "serving; 1 of 1 shards are under-replicated: 1"
	if eu, us := regions[0], regions[1]; eu.Holds != 7 || eu.Summary != want || us.Shards != 0 {
		t.Errorf("got %v", regions)
	}
}
