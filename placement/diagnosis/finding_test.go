package diagnosis

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement/health"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// fixture is a healthy cluster of three nodes in which n1 leads the meta shard and one lock shard.
type fixture struct {
	State
	m     *placementv1.Map
	nodes []*placementv1.NodeStatus
}

func newFixture() *fixture {
	f := &fixture{State: State{Now: time.Unix(1_800_000_000, 0)}, m: &placementv1.Map{Shards: []*placementv1.Shard{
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
	return f
}

func (f *fixture) kill(node uint64) { f.nodes[node-1] = &placementv1.NodeStatus{Node: node} }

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
	seen := map[Kind]bool{}
	// want has the severity, the kind and the last command of each finding.
	for _, c := range []struct {
		name   string
		change func(*fixture)
		want   string
	}{
		{"no fault", func(*fixture) {}, ""},
		{"node down", func(f *fixture) { f.kill(3) }, "warning node-down: node show n3"},
		{"one of four nodes down", func(f *fixture) {
			f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: 4, Name: "n4", Region: "eu"})
			f.m.Balance = &placementv1.Balance{Replicas: 3}
		}, "warning node-down: node decommission n4 --wait"},
		{"node being removed", func(f *fixture) {
			f.kill(3)
			f.m.Nodes[2].State = placementv1.NodeState_NODE_STATE_DECOMMISSIONING
		}, "warning node-down: shard balance status"},
		{"no quorum", func(f *fixture) { f.kill(2); f.kill(3); f.nodes[0].NotReady = "no leader" },
			"critical shard-unavailable: shard show 1; critical node-down: node show n2; " +
				"critical node-down: node show n3"},
		{"lagging replica", func(f *fixture) { f.nodes[0].Replicas[1].Voters[2].Replicating = false },
			"warning shard-degraded: shard balance status"},
		{"critical first", func(f *fixture) { f.kill(3); f.nodes[1].LowOnSpace = true },
			"critical disk-full: node drain n2 --wait; warning node-down: node show n3"},
		{"full and drained", func(f *fixture) {
			f.nodes[1].LowOnSpace, f.m.Nodes[1].State = true, placementv1.NodeState_NODE_STATE_DRAINING
		}, "warning disk-full: node undrain n2"},
		{"not ready", func(f *fixture) { f.nodes[1].NotReady = "stalled" }, "warning node-not-ready: node show n2"},
		{"slow disk", func(f *fixture) { f.nodes[1].FsyncP50Us = 200_000 }, "warning slow-disk: node drain n2 --wait"},
		{"valid certificates", func(f *fixture) {
			f.certificate("ca_file", 365*day, 15*day)
			f.certificate("cert_file", day, 8*time.Hour)
		}, ""},
		{"expiring certificate", func(f *fixture) { f.certificate("cert_file", 365*day, 13*day) },
			"warning certificate-expiring: cert create-node n1 10.0.0.1 --overwrite"},
		{"CA expires first", func(f *fixture) {
			f.certificate("cert_file", 365*day, 13*day)
			f.certificate("ca_file", 365*day, day)
		}, "critical certificate-expiring: node show n1"},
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
		{"remote clients", func(f *fixture) { f.suggest("", 5) }, `warning wrong-home-region: pin set "" us --wait`},
		{"few remote clients", func(f *fixture) { f.suggest("a/", .5) }, ""},
		{"blocked move", func(f *fixture) {
			f.m.Pins = []*placementv1.Pin{{Prefix: "a/", Region: "us", BlockedReason: "full"}}
		}, "warning wrong-home-region: pin set a/ us --wait"},
		{"two versions", func(f *fixture) { f.nodes[1].Version = "v2" }, "warning version-skew: node ls"},
		{"paused", func(f *fixture) { f.m.Balance = &placementv1.Balance{PausedBy: "ann"} },
			"warning balancer-paused: shard balance resume"},
	} {
		f := newFixture()
		c.change(f)
		f.Cluster = health.Evaluate(f.m, f.nodes)
		var got []string
		for _, x := range Findings(f.State) {
			seen[x.Kind] = true
			last := strings.TrimPrefix(x.Commands[len(x.Commands)-1], "mortise ")
			got = append(got, fmt.Sprintf("%v %s: %s", x.Severity, x.Kind, last))
			if !strings.Contains(x.Cause, x.Object) || x.Advice == "" {
				t.Errorf("%s: the cause must name the object, and have advice: %+v", c.name, x)
			}
		}
		if got := strings.Join(got, "; "); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
	for _, kind := range Kinds() {
		if !seen[kind] {
			t.Errorf("no case has a finding of kind %s", kind)
		}
	}
}

func TestShellQuote(t *testing.T) {
	for s, want := range map[string]string{"a/1": "a/1", "$(id)": "'$(id)'", `\';id`: `''\\''\'';id'`} {
		if got := ShellQuote(s); got != want {
			t.Errorf("%s: got %s, want %s", s, got, want)
		}
	}
}
