package diagnosis

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/proto"
)

const (
	refused     = placementv1.LinkFailure_LINK_FAILURE_REFUSED
	unreachable = placementv1.LinkFailure_LINK_FAILURE_UNREACHABLE
	noAnswer    = placementv1.LinkFailure_LINK_FAILURE_NOT_ANSWERING
	badTLS      = placementv1.LinkFailure_LINK_FAILURE_TLS
	// longMS is a silence that counts as a failure.
	longMS = 9000
)

// connect gives all nodes working links.
func (f *fixture) connect() {
	for _, n := range f.nodes {
		n.UptimeMs, n.Links = 60_000, nil
		for _, to := range f.nodes {
			if to != n {
				n.Links = append(n.Links, &placementv1.Link{Node: to.Node, RttUs: 300, ClockOffsetMs: new(int64(0))})
			}
		}
	}
}

// add adds nodes with one learner each.
func (f *fixture) add(region, zone string, names ...string) {
	for _, name := range names {
		id := uint64(len(f.nodes) + 1)
		f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: id, Name: name, Region: region, Zone: zone})
		f.m.Shards[1].Replicas = append(f.m.Shards[1].Replicas, &placementv1.Replica{Id: id, Node: id})
		f.nodes = append(f.nodes, &placementv1.NodeStatus{Node: id, Reachable: true, Version: "v1"})
	}
	f.m.Settings = &placementv1.Settings{Balance: &placementv1.Balance{Replicas: 3}}
	f.connect()
}

func (f *fixture) link(from, to uint64) *placementv1.Link {
	return node{status: f.nodes[from-1]}.link(node{Node: f.m.Nodes[to-1]})
}

// fail makes the probes from one node to another fail. If heard, the other's beacons still arrive.
func (f *fixture) fail(from, to uint64, how placementv1.LinkFailure, heard bool) {
	if l := f.link(from, to); l != nil {
		l.Failure, l.SilentMs = how, longMS
		if !heard {
			l.GossipSilentMs = longMS
		}
	}
}

// lose makes nodes unresponsive and unheard.
func (f *fixture) lose(how placementv1.LinkFailure, nodes ...uint64) {
	for _, id := range nodes {
		f.nodes[id-1] = &placementv1.NodeStatus{Node: id}
		for _, n := range f.nodes {
			f.fail(n.Node, id, how, false)
		}
	}
}

// block makes node 3 unresponsive, while its beacons arrive with the given content.
func (f *fixture) block(how placementv1.LinkFailure, b *placementv1.Beacon) {
	f.nodes[2] = &placementv1.NodeStatus{Node: 3}
	for _, from := range []uint64{1, 2} {
		f.fail(from, 3, how, true)
		f.link(from, 3).Beacon = b
	}
}

func (f *fixture) gateway(g *placementv1.GatewayStatus) {
	g.Name, g.ReportedTo, g.UptimeMs = "edge", 1, 60_000
	f.gateways = append(f.gateways, g)
}

func (f *fixture) expired() []*placementv1.Certificate {
	return []*placementv1.Certificate{{File: "cert_file", NotAfterUnixMs: f.Now.Add(-time.Hour).UnixMilli()}}
}

func stuckMove() *placementv1.PlacementStatusResponse {
	return &placementv1.PlacementStatusResponse{Operators: []*placementv1.OperatorStatus{
		{Operator: &placementv1.Operator{Id: 7}, StalledMs: 30_000},
		{Operator: &placementv1.Operator{Id: 8}, StalledMs: 3_000},
	}}
}

// causeCases are the faults whose cause must be told apart. Each has a pattern for its only cause.
var causeCases = []struct {
	change func(*fixture)
	kind   Kind
	cause  string
}{
	{func(f *fixture) { f.lose(refused, 3) }, NodeDown, "n3 is not running"},
	{func(f *fixture) { f.lose(refused, 3); f.link(1, 3).SilentMs, f.link(1, 3).GossipSilentMs = 2000, 1900 },
		NodeDown, "n3 is not running"}, // it has just died
	{func(f *fixture) { f.nodes[2] = &placementv1.NodeStatus{Node: 3} }, NodeDown, "not known yet"},
	{func(f *fixture) { f.nodes[2] = &placementv1.NodeStatus{Node: 3, Error: health.OtherNodeAtAddress} },
		NodeDown, "another node"},
	{func(f *fixture) { f.lose(placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED, 3) }, NodeDown, "n3 is not found at"},
	{func(f *fixture) { f.fail(1, 2, placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED, true) },
		NetworkFault, "does not lead from node n1 to node n2"},
	{func(f *fixture) { f.lose(unreachable, 3); f.m.Nodes[2].ReplacedBy = 4 }, NodeDown, "n3 has lost its data"},
	{func(f *fixture) { f.lose(noAnswer, 3) }, NodeDown, "n3 is frozen"},
	{func(f *fixture) { f.lose(unreachable, 3) }, NodeDown, "n3 is unreachable"},
	{func(f *fixture) { f.lose(unreachable, 2, 3) }, NetworkFault, "from node n1, which is cut off"},
	{func(f *fixture) {
		for _, n := range f.m.Nodes {
			n.Zone = n.Name
		}
		f.add("eu", "d", "d1", "d2")
		f.lose(unreachable, 4, 5)
	}, NodeDown, `zone d \(d1, d2\)`},
	{func(f *fixture) { f.add("us", "a", "u1", "u2"); f.lose(refused, 4, 5) }, NodeDown, "region us .* is running"},
	{func(f *fixture) { f.add("us", "a", "u1", "u2", "u3", "u4"); f.lose(unreachable, 4, 5, 6, 7) },
		NodeDown, "No packet arrives from region us"},
	{func(f *fixture) { f.fail(1, 2, unreachable, false); f.fail(2, 1, unreachable, false) },
		NetworkFault, "node n1 and node n2 is down"},
	{func(f *fixture) {
		f.add("us", "a", "u1", "u2")
		f.add("ap", "a", "a1", "a2")
		for _, pair := range [][2]uint64{{4, 6}, {4, 7}, {5, 6}, {5, 7}} {
			f.fail(pair[0], pair[1], unreachable, false)
			f.fail(pair[1], pair[0], unreachable, false)
		}
	}, NetworkFault, "region ap .* and region us .* is down"},
	{func(f *fixture) { f.fail(1, 2, unreachable, false); f.fail(2, 1, unreachable, true) },
		NetworkFault, "from node n2 do not reach node n1"},
	{func(f *fixture) { f.fail(2, 1, unreachable, true) }, NetworkFault, "node n2 cannot connect .* node n1"},
	{func(f *fixture) { f.block(refused, &placementv1.Beacon{Link: &placementv1.Link{}}) }, // the firewall rejects
		NetworkFault, "nodes n1, n2 cannot connect .* node n3"},
	{func(f *fixture) { f.fail(1, 2, unreachable, true); f.fail(2, 1, unreachable, true) },
		NetworkFault, "node n1 and node n2"},
	{func(f *fixture) { f.link(1, 2).GossipSilentMs, f.link(2, 1).GossipSilentMs = longMS, longMS },
		NetworkFault, "node n1 and node n2"},
	{func(f *fixture) { f.link(1, 2).GossipSilentMs = longMS }, NetworkFault, "from node n2 does not reach node n1"},
	{func(f *fixture) { f.link(1, 2).GossipSilentMs, f.nodes[1].UptimeMs = longMS, 500 }, "", ""},
	{func(f *fixture) { f.link(1, 2).RttUs, f.link(2, 1).RttUs = 80_000, 80_000 }, NetworkFault, "RTT is 80ms"},
	{func(f *fixture) {
		f.add("us", "a", "u1")
		for id := range uint64(3) {
			f.link(id+1, 4).RttUs, f.link(4, id+1).RttUs = 80_000, 80_000
		}
	}, "", ""},
	{func(f *fixture) { f.link(2, 1).GossipGaps = 4 }, NetworkFault, "loses packets"},
	{func(f *fixture) { f.fail(2, 1, noAnswer, true) }, NetworkFault, "from node n2 to node n1 .* are accepted"},
	{func(f *fixture) { f.block(noAnswer, &placementv1.Beacon{}) }, NetworkFault, "to node n3 .* are accepted"},
	{func(f *fixture) {
		f.gateway(&placementv1.GatewayStatus{FailedLinks: []*placementv1.Link{{Node: 2, Failure: noAnswer}}})
	}, NetworkFault, "edge to node n2 are accepted"},
	{func(f *fixture) {
		f.nodes[2].Slowness = &placementv1.Slowness{
			DelayUs: 85_000, PeerDelayUs: 2000, LongPauses: true, Cause: "signals stop it",
		}
		f.nodes[2].FsyncP50Us, f.link(1, 3).GossipSilentMs = 600_000, longMS
		f.fail(3, 2, unreachable, true)
		f.gateway(&placementv1.GatewayStatus{FailedLinks: []*placementv1.Link{{Node: 3, Failure: noAnswer}}})
	}, NodeSlow, "n3 is slow: .* 85 ms, and its peers by 2.0 ms.* because signals stop it"},
	{func(f *fixture) {
		f.block(noAnswer, &placementv1.Beacon{Slowness: &placementv1.Slowness{LongPauses: true}})
	},
		NodeSlow, "n3 is slow: .* cannot see"},
	{func(f *fixture) {
		f.lose(refused, 3)
		f.link(1, 3).Beacon = &placementv1.Beacon{Slowness: &placementv1.Slowness{LongPauses: true}}
		f.link(1, 3).SilentMs, f.link(1, 3).GossipSilentMs = 2000, 1900
	}, NodeDown, "n3 is not running"}, // it was slow before it died
	{func(f *fixture) {
		f.nodes[2].FsyncP50Us = 600_000
		f.nodes[2].Slowness = &placementv1.Slowness{
			Resource: placementv1.SlowResource_SLOW_RESOURCE_DISK, RetainedForMs: 9000,
		}
	}, NodeSlow, "n3 is slow: .* waits for its disk.* another 9s"},
	{func(f *fixture) {
		f.nodes[2].Slowness = &placementv1.Slowness{Resource: placementv1.SlowResource_SLOW_RESOURCE_NETWORK}
	}, NodeSlow, "n3 is slow: .* links to all nodes"},
	{func(f *fixture) { f.lose(badTLS, 3) }, CertificateOrKey, "node n3 and nodes n1, n2"},
	{func(f *fixture) { f.block(badTLS, &placementv1.Beacon{Certificates: f.expired()}) },
		CertificateOrKey, "node n3 expired"},
	{func(f *fixture) {
		f.lose(refused, 3)
		f.link(2, 3).Beacon = &placementv1.Beacon{Certificates: f.expired()}
	},
		CertificateOrKey, "node n3 expired"},
	{func(f *fixture) {
		ca := f.expired()[0]
		ca.File = "ca_file"
		for _, n := range f.nodes {
			n.Certificates = append(f.expired(), proto.CloneOf(ca))
		}
	}, CertificateOrKey, "ca_file of node n1, node n2, node n3 expired"},
	{func(f *fixture) { f.block(badTLS, nil); f.link(1, 3).ClockOffsetMs = new(int64(-7_200_000)) },
		ClockSkew, "node n3 is 2h0m0s behind"},
	{func(f *fixture) {
		f.link(1, 2).ClockOffsetMs, f.link(1, 3).ClockOffsetMs = new(int64(-5000)), new(int64(-5000))
	},
		ClockSkew, "node n1 is 5s ahead"},
	{func(f *fixture) { f.Now = f.Now.Add(time.Hour) }, ClockSkew, "1h0m0s behind this machine"},
	{func(f *fixture) { f.gateway(&placementv1.GatewayStatus{ClockOffsetMs: 9000}) }, ClockSkew, "gateway edge is 9s"},
	{func(f *fixture) { f.gateway(&placementv1.GatewayStatus{Certificates: f.expired()}) },
		CertificateOrKey, "gateway edge"},
	{func(f *fixture) { f.gateway(&placementv1.GatewayStatus{AgeMs: 20_000}) }, GatewayDown, "edge .* 20s"},
	{func(f *fixture) {
		f.gateway(&placementv1.GatewayStatus{Embedded: true, Sessions: 700, SessionLimit: 1000})
		f.gateway(&placementv1.GatewayStatus{Embedded: true, Sessions: 701, SessionLimit: 1000})
		f.gateway(&placementv1.GatewayStatus{SessionLimit: 1000})
		f.gateway(&placementv1.GatewayStatus{Embedded: true, Region: "us", SessionLimit: 1000})
	}, ResourceFull, "have 1401 sessions. Their limits add up to 2000"},
	{func(f *fixture) {
		f.gateway(&placementv1.GatewayStatus{FailedLinks: []*placementv1.Link{{Node: 2, Failure: unreachable}}})
	}, NetworkFault, "edge cannot connect to node n2"},
	{func(f *fixture) {
		f.gateway(&placementv1.GatewayStatus{
			Failures: []*placementv1.FailureStreak{{Reason: reason.FastBackend, Requests: 9}},
		})
	}, RequestsFailing, "FAST_BACKEND: 9 "},
	{func(f *fixture) {
		f.nodes[1].KeyDiffers, f.nodes[2].KeyDiffers, f.link(1, 2).GossipSilentMs = true, true, longMS
		f.nodes[1].Strangers = []*placementv1.Stranger{{Address: "10.0.0.1"}}
		f.share(ClusterKeySetting, "primary a", "primary b", "primary b")
	}, SettingsDiffer, "primary a on node n1; primary b on nodes n2, n3"},
	{func(f *fixture) {
		f.nodes[1].Strangers = []*placementv1.Stranger{{Address: "x:1", Name: "n1", ClusterId: "c2"}}
	},
		JoinRefused, "another cluster, c2"},
	{func(f *fixture) {
		f.nodes[1].Process = &placementv1.ProcessStatus{ReloadErrors: []string{"not yet valid"}}
	},
		CertificateOrKey, "Node n2 .*not yet valid"},
	{func(f *fixture) { f.nodes[1].WriteError = "input/output error" }, DiskFault, "n2 fail: input/output"},
	{func(f *fixture) { f.Placement = stuckMove() }, OperationStuck, "Operator 7, .* for 30s"},
	{func(f *fixture) {
		f.m.Nodes[0].State = placementv1.NodeState_NODE_STATE_DRAINING
		f.Placement = &placementv1.PlacementStatusResponse{Notes: []string{"drain: n1 still leads 2 shards"}}
	}, OperationStuck, "n1 cannot finish draining"},
}

func TestCauses(t *testing.T) {
	for i, c := range causeCases {
		f := newFixture()
		c.change(f)
		// A cause is reported alone, apart from its effect on the shards.
		found := slices.DeleteFunc(f.findings(), func(x Finding) bool {
			return x.Kind == ShardUnavailable || x.Kind == NoFaultTolerance
		})
		if c.kind == "" && len(found) == 0 {
			continue
		}
		if len(found) != 1 || found[0].Kind != c.kind || !regexp.MustCompile(c.cause).MatchString(found[0].Cause) ||
			strings.Contains(found[0].Cause, "%!") || len(found[0].Commands) == 0 {
			t.Errorf("case %d: got %+v, want only %s that matches %q", i, found, c.kind, c.cause)
		}
	}
}

func TestDNSIsBlamedOnlyForHostNames(t *testing.T) {
	for address, named := range map[string]bool{
		"n3.example:7422": true, "10.0.0.3:7422": false, "[::3]:7422": false, placement.PlaceholderAddress(3): false,
	} {
		f := newFixture()
		f.m.Nodes[2].Address = address
		f.nodes[2] = &placementv1.NodeStatus{Node: 3, Error: health.OtherNodeAtAddress}
		found := slices.DeleteFunc(f.findings(), func(x Finding) bool { return x.Kind != NodeDown })
		if len(found) != 1 || strings.Contains(found[0].Advice, "DNS") != named {
			t.Errorf("%s: got %+v", address, found)
		}

		f = newFixture()
		f.connect()
		f.m.Nodes[2].Address = address
		f.fail(1, 3, placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED, true)
		found = slices.DeleteFunc(f.findings(), func(x Finding) bool { return x.Kind != NetworkFault })
		if len(found) != 1 || strings.Contains(found[0].Advice, "DNS") != named {
			t.Errorf("%s, on one link: got %+v", address, found)
		}
	}
}
