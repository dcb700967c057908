package diagnosis

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// fixture is a healthy cluster of three nodes in which n1 leads the meta shard and one lock shard.
type fixture struct {
	State
	m        *placementv1.Map
	nodes    []*placementv1.NodeStatus
	gateways []*placementv1.GatewayStatus
}

var fixtureTime = time.Unix(1_800_000_000, 0)

func newFixture() *fixture {
	f := &fixture{State: State{Now: fixtureTime}, m: &placementv1.Map{Shards: []*placementv1.Shard{
		{Region: "eu"}, {Id: 1, Region: "eu", Owns: []*placementv1.Selector{{HashLast: math.MaxUint64}}}}}}
	for id := uint64(1); id <= 3; id++ {
		f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: id, Name: fmt.Sprint("n", id), Region: "eu"})
		n := &placementv1.NodeStatus{Node: id, Reachable: true, Version: "v1"}
		f.nodes = append(f.nodes, n)
		for i, s := range f.m.Shards {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: id, Node: id})
			n.Replicas = append(n.Replicas, &placementv1.ReplicaStatus{Shard: s.Id, Replica: id})
			l := f.nodes[0].Replicas[i]
			l.Role = "LEADER"
			l.Voters = append(l.Voters,
				&placementv1.VoterProgress{Replica: id, Node: id, Active: true, Replicating: true})
		}
	}
	f.connect()
	return f
}

// findings diagnoses the fixture as seen from n1.
func (f *fixture) findings() []Finding {
	f.Cluster = health.Evaluate(f.m, f.nodes)
	f.Cluster.Observer, f.Cluster.UnixMs, f.Cluster.Gateways = 1, fixtureTime.UnixMilli(), f.gateways
	return Findings(f.State)
}

func (f *fixture) kill(node uint64) { f.lose(refused, node) }

func (f *fixture) certificate(file string, lifetime, left time.Duration) {
	end := f.Now.Add(left)
	f.nodes[0].Certificates = append(f.nodes[0].Certificates, &placementv1.Certificate{
		File: file, NotBeforeUnixMs: end.Add(-lifetime).UnixMilli(), NotAfterUnixMs: end.UnixMilli(),
		Hosts: []string{"10.0.0.1"},
	})
}

func (f *fixture) load(n *placementv1.NameLoad) {
	f.Loads = &placementv1.LoadsResponse{Names: []*placementv1.NameLoad{n}}
}

func (f *fixture) suggest(prefix string, rate float64) {
	f.Pins = &placementv1.ListPinsResponse{Suggestions: []*placementv1.PinSuggestion{
		{Prefix: prefix, FromRegion: "eu", ToRegion: "us", FasterRate: rate}}}
}

func TestFindings(t *testing.T) {
	const day = 24 * time.Hour
	const atRisk = "critical no-fault-tolerance: cluster status; "
	// want has the severity, the kind and the last command of each finding.
	for _, c := range []struct {
		name   string
		change func(*fixture)
		want   string
	}{
		{"no fault", func(*fixture) {}, ""},
		{"node down", func(f *fixture) { f.kill(3) }, atRisk + "warning node-down: node show n3"},
		{"one of four nodes down", func(f *fixture) {
			f.add("eu", "", "n4")
			f.kill(4)
		}, "warning node-down: node show n4"},
		{"node being removed", func(f *fixture) {
			f.kill(3)
			f.m.Nodes[2].State = placementv1.NodeState_NODE_STATE_DECOMMISSIONING
		}, atRisk + "warning node-down: cluster status"},
		{"certificate for another host", func(f *fixture) {
			f.certificate("cert_file", 365*day, 300*day)
			f.nodes[1].Certificates = f.nodes[0].Certificates
			f.m.Nodes[0].GatewayAddress, f.m.Nodes[1].GatewayAddress = "10.0.0.1:7420", "10.0.0.2:7420"
		}, "warning certificate-or-key: cert create-node n2 10.0.0.2 10.0.0.1 --overwrite"},
		{"two failovers", func(f *fixture) { f.nodes[1].Replicas[0].Failovers = 2 }, ""},
		{"three failovers", func(f *fixture) { f.nodes[1].Replicas[0].Failovers = 3 },
			"warning frequent-elections: shard show 0"},
		{"one node with a zone", func(f *fixture) { f.m.Nodes[0].Zone = "a" },
			"warning maintenance-unfinished: node ls"},
		{"refused node", func(f *fixture) {
			f.lose(placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED, 3)
			f.m.Nodes[2].Address = "node-3.invalid:1"
			f.nodes[0].Refusals = []*placementv1.Refusal{{Name: "n3", Address: "h:1"}, {Name: "n3", Address: "h:2"}}
		}, atRisk + "warning join-refused: cluster status"},
		{"refused gateway that has joined since", func(f *fixture) {
			f.gateways = []*placementv1.GatewayStatus{{Name: "g"}}
			f.nodes[0].Refusals = []*placementv1.Refusal{{Name: "g", Gateway: true, AgeMs: 1}}
		}, ""},
		{"node exited", func(f *fixture) { f.kill(3); f.nodes[2].ExitReason = "disk" },
			atRisk + "warning node-down: "},
		{"empty directory", func(f *fixture) { f.kill(3); f.nodes[2].EmptyDirectory = true },
			atRisk + "warning data-lost: cluster status --wait 5m"},
		{"empty directory and a stopped node", func(f *fixture) {
			f.kill(2)
			f.kill(3)
			f.nodes[2].EmptyDirectory = true
		}, "critical shard-unavailable: shard show 1; critical node-down: node show n2; " +
			"critical data-lost: recover --help"},
		{"quarantined files", func(f *fixture) { f.nodes[2].Quarantine = &placementv1.Quarantine{Path: "old"} },
			"warning data-lost: "},
		{"sole relay", func(f *fixture) { f.fail(1, 2, unreachable, false); f.fail(2, 1, unreachable, false) },
			atRisk + "warning network-fault: node show n1"},
		{"late link", func(f *fixture) { f.link(1, 3).Standing = placementv1.LinkStanding_LINK_STANDING_LATE },
			atRisk + "warning network-fault: cluster status --wait 1m"},
		{"no quorum", func(f *fixture) { f.kill(2); f.kill(3); f.nodes[0].NotReady = "no leader" },
			"critical shard-unavailable: shard show 1; critical node-down: node show n2; " +
				"critical node-down: node show n3"},
		{"lagging replica", func(f *fixture) { f.nodes[0].Replicas[1].Voters[2].Replicating = false },
			atRisk + "warning shard-degraded: cluster status"},
		{"critical first", func(f *fixture) { f.kill(3); f.nodes[0].LowOnSpace = true },
			atRisk + "critical disk-fault: node show n1; warning node-down: node show n3"},
		{"full follower", func(f *fixture) { f.nodes[1].LowOnSpace = true }, "warning disk-fault: node show n2"},
		{"enough space", func(f *fixture) { f.nodes[1].DiskFreeBytes = 2 << 30 }, ""},
		{"one disk fills", func(f *fixture) { f.nodes[1].DiskFreeBytes = 280 << 20 },
			"warning disk-fault: node show n2"},
		{"most disks fill", func(f *fixture) {
			f.nodes[0].DiskFreeBytes, f.nodes[1].DiskFreeBytes, f.nodes[2].DiskFreeBytes = 280<<20, 280<<20, 1<<30
		}, "critical disk-fault: node show n1; critical disk-fault: node show n2; warning disk-fault: node show n3"},
		{"memory fills", func(f *fixture) { f.nodes[0].Memory = &placementv1.MemoryStatus{NearLimit: true} },
			"warning resource-full: session ls"},
		{"memory of a gateway fills", func(f *fixture) {
			f.gateway(&placementv1.GatewayStatus{Memory: &placementv1.MemoryStatus{NearLimit: true}})
		}, "warning resource-full: cluster status"},
		{"resources fill", func(f *fixture) {
			f.nodes[0].Resources = []*placementv1.ResourceUsage{{Used: 70, Capacity: 100}, {Used: 71, Capacity: 100}}
			f.gateway(&placementv1.GatewayStatus{Resources: f.nodes[0].Resources})
		}, "warning resource-full: hot clients; warning resource-full: hot clients"},
		{"uneven clients after a rolling restart", func(f *fixture) {
			for _, sessions := range []uint64{41, 19, 0} {
				f.gateway(&placementv1.GatewayStatus{Embedded: true, Sessions: sessions, SessionLimit: 50})
			}
		}, ""},
		{"memory low", func(f *fixture) {
			f.nodes[0].Memory = &placementv1.MemoryStatus{Pressure: placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH}
			f.nodes[1].Memory = &placementv1.MemoryStatus{Pressure: placementv1.MemoryPressure_MEMORY_PRESSURE_CRITICAL}
			f.nodes[2].Memory = &placementv1.MemoryStatus{}
		}, "critical resource-full: session ls; warning resource-full: session ls"},
		{"waits to stop", func(f *fixture) { f.nodes[1].Stopping, f.nodes[1].NotReady = true, "waits" },
			"critical node-not-ready: cluster status"},
		{"not ready", func(f *fixture) { f.nodes[1].NotReady = "stalled" }, "warning node-not-ready: node show n2"},
		{"slow disk", func(f *fixture) { f.nodes[1].FsyncP50Us = 200_000 }, "warning node-slow: node show n2"},
		{"valid certificates", func(f *fixture) {
			f.certificate("ca_file", 365*day, 15*day)
			f.certificate("cert_file", day, 8*time.Hour)
		}, ""},
		{"expiring certificate", func(f *fixture) { f.certificate("cert_file", 365*day, 13*day) },
			"warning certificate-or-key: cert create-node n1 10.0.0.1 --overwrite"},
		{"CA expires first", func(f *fixture) {
			f.certificate("cert_file", 365*day, 13*day)
			f.certificate("ca_file", 365*day, day)
		}, "critical certificate-or-key: node show n1"},
		{"deadlock", func(f *fixture) { f.Waits = NewGraph(parseLocks("x: a < b; y: b < a"), 0, 0) },
			"critical deadlock: lock release x --force --token 1 --reason deadlock"},
		{"suspected deadlock", func(f *fixture) { f.Waits = NewGraph(parseLocks("x: a@9 < b; y: b < a"), 0, 0) },
			"warning deadlock: lock release x --force --token 1 --reason deadlock"},
		{"contention within a session", func(f *fixture) { f.Waits = NewGraph(parseLocks("x: a < a"), 0, 0) }, ""},
		{"hostile hot name", func(f *fixture) { f.load(&placementv1.NameLoad{Name: "-x'; rm", Rate: 500, Share: .9}) },
			`warning hot-name: shard isolate --wait -- '-x'\''; rm'`},
		{"uncertain", func(f *fixture) { f.load(&placementv1.NameLoad{Rate: 500, ErrorBound: 300, Share: .9}) }, ""},
		{"idle shard", func(f *fixture) { f.load(&placementv1.NameLoad{Rate: 50, Share: 1}) }, ""},
		{"isolated name", func(f *fixture) {
			f.load(&placementv1.NameLoad{Name: "x", Rate: 500, Share: 1})
			f.m.Shards[1].Owns[0] = &placementv1.Selector{HashFirst: shard.HashName("x"), HashLast: shard.HashName("x")}
		}, ""},
		{"name over quota", func(f *fixture) { f.load(&placementv1.NameLoad{Rate: 50, RejectedRate: 40}) },
			"warning hot-name: hot names"},
		{"client over quota", func(f *fixture) {
			f.Clients = &placementv1.GetUsageResponse{Usage: []*placementv1.Usage{{Rate: 9}, {RejectedRate: 5}}}
		}, "warning client-throttled: quota usage"},
		{"a client's token, reported by two gateways", func(f *fixture) {
			for _, inUse := range []bool{false, true} {
				f.gateway(&placementv1.GatewayStatus{ExpiringCredentials: []*placementv1.ExpiringCredential{{
					Identity: "a", Credential: "token sha256:0", InUse: inUse,
					NotAfterUnixMs: f.Now.UnixMilli() + 13_000,
				}}})
			}
		}, "warning certificate-or-key: policy show"},
		{"a client's certificate", func(f *fixture) {
			f.gateway(&placementv1.GatewayStatus{ExpiringCredentials: []*placementv1.ExpiringCredential{
				{Identity: "a", Credential: "certificate a", NotAfterUnixMs: f.Now.Add(2 * day).UnixMilli()},
			}})
		}, "warning certificate-or-key: session ls"},
		{"full resource of a gateway", func(f *fixture) {
			f.gateway(&placementv1.GatewayStatus{FullResources: []*placementv1.FullResource{
				{Resource: "gateway_calls", Account: "a"}, {Resource: "inbox", AgeMs: 60_000},
			}})
		}, "warning resource-full: hot clients"},
		{"remote clients", func(f *fixture) { f.suggest("", 5) }, `warning wrong-home-region: pin set "" us --wait`},
		{"few remote clients", func(f *fixture) { f.suggest("a/", .5) }, ""},
		{"blocked move", func(f *fixture) {
			f.m.Pins = []*placementv1.Pin{{Prefix: "a/", Region: "us", BlockedReason: "full"}}
		}, "warning operation-stuck: pin set a/ us --wait"},
		{"locks with the goal region in one region", func(f *fixture) {
			f.m.Pins = []*placementv1.Pin{{Region: "eu"}, {Prefix: "a/", Region: "eu", SurvivesRegion: true}}
		}, "warning shard-degraded: cluster status"},
		{"two versions", func(f *fixture) { f.nodes[1].Version = "v2" },
			"warning maintenance-unfinished: cluster status"},
		{"paused", func(f *fixture) {
			f.m.Settings = &placementv1.Settings{Balance: &placementv1.Balance{PausedBy: "ann"}}
		},
			"warning maintenance-unfinished: shard balance resume"},
	} {
		f := newFixture()
		c.change(f)
		var got []string
		for _, x := range f.findings() {
			last := ""
			for _, command := range x.Commands {
				last = strings.TrimPrefix(command, "mortise ")
			}
			got = append(got, fmt.Sprintf("%v %s: %s", x.Severity, x.Kind, last))
			if !strings.Contains(x.Cause, x.Object) || x.Advice == "" {
				t.Errorf("%s: the cause must name the object, and have advice: %+v", c.name, x)
			}
		}
		if got := strings.Join(got, "; "); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestFindingsAroundRecovery(t *testing.T) {
	f := newFixture()
	f.m.Pins = []*placementv1.Pin{{Region: "eu", SurvivesRegion: true}}
	f.m.Shards[1].SurvivesRegion = true
	f.kill(2)
	f.kill(3)
	before := fmt.Sprint(f.findings())
	if !strings.Contains(before, "mortise recover") || strings.Contains(before, "would not survive") {
		t.Errorf("without a quorum: want a mention of recovery, and no prediction: %s", before)
	}

	f = newFixture()
	f.nodes[0].Replicas[1].Voters = f.nodes[0].Replicas[1].Voters[:1]
	const want = "One more failure would stop 1 of 2 shards (1), because there are too few replicas."
	if got := f.findings()[0]; got.Severity != Critical || got.Cause != want {
		t.Errorf("with one replica: got %+v", got)
	}
}

func TestShellQuote(t *testing.T) {
	for s, want := range map[string]string{"a/1": "a/1", "$(id)": "'$(id)'", `\';id`: `''\\''\'';id'`} {
		if got := ShellQuote(s); got != want {
			t.Errorf("%s: got %s, want %s", s, got, want)
		}
	}
}

// TestOmittedFindingsAreCounted also checks that the views of one node, which filter by Nodes, do not appear clean.
func TestOmittedFindingsAreCounted(t *testing.T) {
	f := newFixture()
	for i := 4; i <= maxPerRule+3; i++ {
		f.add("eu", "", fmt.Sprint("n", i))
	}
	for _, n := range f.nodes {
		n.WriteError = "read-only"
	}
	found := slices.DeleteFunc(f.findings(), func(x Finding) bool { return x.Kind != DiskFault })
	last := found[len(found)-1]
	if !strings.HasPrefix(last.Cause, "At least 3 more") || fmt.Sprint(last.Nodes) != "[n11 n12 n13]" {
		t.Errorf("got %+v", last)
	}
}
