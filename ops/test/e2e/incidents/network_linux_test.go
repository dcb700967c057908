//go:build system

package incidents

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/ops/test/wan"
)

// The ports of a node that has an IP address of its own.
const internalPort, gossipPort = 7600, 7601

// consequences are the rules that describe the effect of a fault, and not its cause.
var consequences = []string{"shard-unavailable", "no-fault-tolerance"}

// awaitCauses waits until `cluster diagnose`, asked at a server, reports exactly the causes that match the patterns. A
// pattern is matched against "RULE: CAUSE ADVICE".
func awaitCauses(t *testing.T, c *cluster.Cluster, at *cluster.Server, patterns ...string) {
	t.Helper()
	cluster.Eventually(t, 75*time.Second, fmt.Sprintf("the findings %q at %s", patterns, at.Name), func() error {
		time.Sleep(time.Second) // each call starts a process
		out, errs, _ := cluster.CLI(t, c.ClientEnv(cluster.Admin), "cluster", "diagnose", "-o", "json",
			"--endpoints", at.GRPC)
		var r struct {
			Findings []struct{ Rule, Cause, Advice string }
		}
		if err := json.Unmarshal([]byte(out), &r); err != nil {
			return fmt.Errorf("%w: %s", err, errs)
		}
		var got []string
		for _, f := range r.Findings {
			if f.Rule == "frequent-elections" && !slices.Contains(patterns, "^"+f.Rule) {
				continue // a test that stages several faults causes it, and it lasts for five minutes
			}
			if len(patterns) == 0 || !slices.Contains(consequences, f.Rule) {
				got = append(got, f.Rule+": "+f.Cause+" "+f.Advice)
			}
		}
		if !slices.EqualFunc(patterns, got, func(p, s string) bool { return regexp.MustCompile(p).MatchString(s) }) {
			return fmt.Errorf("got %q", got)
		}
		for _, s := range got {
			t.Logf("at %s: %s", at.Name, s)
		}
		return nil
	})
}

// startOnNetwork starts a cluster with one namespace for each group of nodes.
func startOnNetwork(t *testing.T, groups ...[]cluster.NodeSpec) (*cluster.Cluster, *wan.Network) {
	netns.SkipUnlessRoot(t)
	var sizes []int
	for _, g := range groups {
		sizes = append(sizes, len(g))
	}
	net := e2e.Must(wan.New(sizes...))(t)
	t.Cleanup(func() { net.Close() })
	for i, g := range groups {
		for j := range g {
			g[j].IP, g[j].Namespace = net.Regions[i].Addrs[j], net.Regions[i].Namespace
		}
	}
	return cluster.StartNodes(t, slices.Concat(groups...)...), net
}

// networkFault applies link to some directions between namespaces. want has the finding at some servers, by index.
type networkFault struct {
	name       string
	link       wan.Link
	directions [][2]int
	want       map[int]string
}

// stageNetworkFaults stages one fault after the other. The repair that the findings ask for must resolve each.
func stageNetworkFaults(t *testing.T, c *cluster.Cluster, net *wan.Network, faults []networkFault) {
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			set := func(l wan.Link) {
				for _, d := range f.directions {
					net.Set(net.Regions[d[0]], net.Regions[d[1]], l)
				}
			}
			set(f.link)
			defer set(wan.Link{})
			for i, want := range f.want {
				awaitCauses(t, c, c.Servers[i], want)
			}
			set(wan.Link{})
			awaitCauses(t, c, c.Servers[0])
		})
	}
}

var _ = sample.Add(TestSlowIncidentLinks)

func TestSlowIncidentLinks(t *testing.T) {
	t.Parallel()
	c, net := startOnNetwork(t, slices.Collect(slices.Chunk(cluster.NodeSpecs(3), 1))...)
	cut, n1n2 := wan.Link{Cut: true}, [][2]int{{0, 1}, {1, 0}}
	toN3, fromN3 := [][2]int{{0, 2}, {1, 2}}, [][2]int{{2, 0}, {2, 1}}
	everywhere := func(want string) map[int]string { return map[int]string{0: want, 1: want, 2: want} }
	stageNetworkFaults(t, c, net, []networkFault{
		{"broken link", cut, n1n2, everywhere("^link-down: .* node n1 and node n2 is down.*restart will not help")},
		{"one-way block", cut, n1n2[1:],
			everywhere("^packets-dropped: .*packets from node n2 do not reach node n1,")},
		{"internal port of a link", wan.Link{CutPort: internalPort}, n1n2,
			everywhere("^port-blocked: .* node n1 and node n2")},
		{"internal port of a node", wan.Link{CutPort: internalPort}, toN3,
			everywhere("^connects-one-way: .*nodes n1, n2 cannot connect to the internal port of node n3 ")},
		{"gossip port", wan.Link{CutPort: gossipPort}, slices.Concat(toN3, fromN3),
			everywhere("^gossip-blocked: .* node n3 and nodes n1, n2,")},
		{"gossip in one direction", wan.Link{CutPort: gossipPort}, n1n2[:1],
			everywhere("^gossip-one-way: Gossip from node n1 does not reach node n2 ")},
		{"only TCP handshakes", wan.Link{MaxPacket: 60}, n1n2,
			everywhere("^link-unanswered: Connections from node n1 to node n2 ")},
		{"slow link", wan.Link{Delay: 100 * time.Millisecond}, n1n2,
			everywhere(`^link-slow: .* node n1 and node n2 is slow: its RTT is 2\d\dms`)},
		{"lossy link", wan.Link{Loss: 0.2}, n1n2[:1],
			map[int]string{2: "^link-lossy: .*n1 and node n2 loses packets"}},
		{"all inbound packets", cut, toN3, map[int]string{
			0: "^packets-dropped: .*packets from nodes n1, n2 do not reach node n3,", 2: "^cut-off: .* node n3,",
		}},
		{"firewalled host", cut, slices.Concat(toN3, fromN3), map[int]string{
			0: "^node-down: Node n3 .*firewall.*restart will not help", 2: "^cut-off: .* node n3,",
		}},
	})
}

// TestSlowIncidentDelayedInterface delays the packets of one node by less than the distance to another region.
func TestSlowIncidentDelayedInterface(t *testing.T) {
	specs := append(cluster.NodeSpecs(3), cluster.NodeSpec{Name: "distant", Region: "us", Zone: "a"})
	c, net := startOnNetwork(t, specs[:2], specs[2:3], specs[3:])
	for _, r := range net.Regions[:2] {
		net.Set(net.Regions[2], r, wan.Link{Delay: 80 * time.Millisecond})
	}
	net.Set(net.Regions[1], net.Regions[0], wan.Link{Delay: 70 * time.Millisecond})
	awaitCauses(t, c, c.Servers[0], "^node-slow: Node n3 .* of its region are slow. Check",
		"^link-slow: .* node n3 .* is slow")
	if strings.Contains(e2e.LogOf(t, c.Server("distant")), "this node is impaired") {
		t.Error("the distant node counts as slow")
	}
	net.Set(net.Regions[1], net.Regions[0], wan.Link{})
	awaitCauses(t, c, c.Servers[0])
}

func TestSlowIncidentZonesAndRegions(t *testing.T) {
	t.Parallel()
	in := func(region, zone string, names ...string) (specs []cluster.NodeSpec) {
		for _, name := range names {
			specs = append(specs, cluster.NodeSpec{Name: name, Region: region, Zone: zone})
		}
		return specs
	}
	c, net := startOnNetwork(t, append(in("eu", "a", "e1"), in("eu", "b", "e2")...), in("eu", "c", "e3", "e4"),
		slices.Concat(in("us", "a", "u1"), in("us", "b", "u2"), in("us", "c", "u3")))
	cut := wan.Link{Cut: true}
	stageNetworkFaults(t, c, net, []networkFault{
		{"zone", cut, [][2]int{{0, 1}, {1, 0}, {1, 2}, {2, 1}}, map[int]string{
			0: `^node-down: No packet arrives from zone c \(e3, e4\)`, 2: `^cut-off: .* zone c \(e3, e4\)`,
		}},
		{"region", cut, [][2]int{{0, 2}, {2, 0}, {1, 2}, {2, 1}}, map[int]string{
			0: "^node-down: No packet arrives from region us ", 4: "^node-down: No packet arrives from region eu ",
		}},
	})
}

var _ = sample.Add(TestSlowIncidentProcesses)

// TestSlowIncidentProcesses stages the faults of a single server, and applies the advice of each finding.
func TestSlowIncidentProcesses(t *testing.T) {
	t.Parallel()
	c := cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	gateway := c.StartGateway("edge", cluster.FreeAddr(t))
	stage := func(name string, f func(t *testing.T)) {
		t.Run(name, func(t *testing.T) {
			f(t)
			awaitCauses(t, c, n2)
		})
	}
	stage("frozen process", func(t *testing.T) {
		c.Signal(syscall.SIGSTOP, n1)
		defer c.Signal(syscall.SIGCONT, n1)
		awaitCauses(t, c, gateway, "^node-down: Node n1 .*kill -CONT") // n1 is the gateway's first seed
	})
	stage("dead processes", func(t *testing.T) {
		c.Kill(n1, n3)
		defer c.Restart(n1, n3)
		awaitCauses(t, c, n2, "^node-down: Node n1 is not running.*Start it", "^node-down: Node n3 is not running")
	})
	stage("dead gateway", func(t *testing.T) {
		c.Kill(gateway)
		defer c.Restart(gateway)
		awaitCauses(t, c, n2, "^gateway-down: Gateway edge ")
	})
	base := filepath.Join(c.Dir, n3.Name, "node")
	stage("expired certificate", func(t *testing.T) {
		defer c.Restart(n3)
		defer c.IssueNode(n3.Name)
		pair := e2e.Must(c.CA.IssueNode(n3.Name, []string{"127.0.0.1"}, 6*time.Second))(t)
		if err := certauth.WritePair(pair, base+".crt", base+".key"); err != nil {
			t.Fatal(err)
		}
		const want = "^certificate-due: .*tls.cert_file of node n3 expired.*Issue a new certificate"
		awaitCauses(t, c, n2, want)
		c.Kill(n1) // its next process makes new connections
		c.Launch(n1)
		awaitCauses(t, c, n1, want)
		c.Kill(n3)
		awaitCauses(t, c, n2, want+".*start it afterwards")
	})
	stage("expiring CA", func(t *testing.T) {
		write := func(bundle []byte) {
			if err := os.WriteFile(n3.TLS.CAFile, bundle, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		defer write(c.CA.Cert)
		write(slices.Concat(c.CA.Cert, e2e.Must(certauth.NewCA("old", 10*time.Minute))(t).Cert))
		awaitCauses(t, c, n2, "^certificate-due: .*tls.ca_file of node n3 expires in .*Rotate the CA",
			`^setting-differs: .* tls.ca_file .*"old".* on node n3; `,
			`^setting-differs: .* tls.client_ca_file .*"old".* on node n3; `)
	})
	stage("invalid certificate file", func(t *testing.T) {
		defer c.IssueNode(n3.Name)
		other := e2e.Must(certauth.NewCA("other", time.Hour))(t)
		pair := e2e.Must(other.IssueNode(n3.Name, []string{"127.0.0.1"}, time.Hour))(t)
		if err := certauth.WritePair(pair, base+".crt", base+".key"); err != nil {
			t.Fatal(err)
		}
		awaitCauses(t, c, n2, "^reload-failed: Node n3 .*unknown authority")
	})
	stage("wrong cluster key", func(t *testing.T) {
		write := func(key []byte) {
			if err := os.WriteFile(n3.ClusterKeyFile, key, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		defer write(e2e.Must(os.ReadFile(c.KeyFile()))(t))
		write([]byte("primary " + strings.Repeat("ab", 32) + "\n"))
		c.Kill(n3)
		c.Launch(n3)
		awaitCauses(t, c, n2, "^setting-differs: .* cluster_key .* on node n3; ")
		awaitCauses(t, c, n3, "^setting-differs: .* cluster_key .* on node n3; ")
	})
}

// TestSlowIncidentFailingWrites makes a node's snapshot directory read-only.
func TestSlowIncidentFailingWrites(t *testing.T) {
	t.Parallel()
	netns.SkipUnlessRoot(t)
	c := cluster.Start(t, 3)
	dir := filepath.Join(c.Servers[1].DataDir, "snapshots")
	if out, err := exec.Command("mount", "--bind", "-o", "ro", dir, dir).CombinedOutput(); err != nil {
		t.Skipf("needs permission to mount: %v: %s", err, out)
	}
	t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
	awaitCauses(t, c, c.Servers[0], "^writes-failing: .* node n2 fail: .*read-only file system")
	syscall.Unmount(dir, syscall.MNT_DETACH)
	awaitCauses(t, c, c.Servers[0])
}

// TestSlowIncidentStuckOperation moves a replica to a node that cannot receive it.
func TestSlowIncidentStuckOperation(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	o := e2e.Admin{T: t, Endpoints: []string{c.GRPC}}
	o.Do("shard balance pause --yes --reason test", "")
	n4 := e2e.AddNode(c, "n4", c.Servers[2].Zone)
	c.WaitReady(n4)
	o.Do("cluster status --wait 1m", "n4 ")
	dir := filepath.Join(n4.DataDir, "snapshots")
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	o.Do("shard move 1 --from n3 --to n4 --yes", "")
	const paused = "^balancer-paused"
	awaitCauses(t, c, c.Servers[0], `^operator-stuck: Operator \d+, which adds a replica of shard 1 on n4`, paused)
	o.Do(fmt.Sprintf("operator cancel %d --reason stuck --yes", c.Status().Map.Operators[0].Id), "")
	awaitCauses(t, c, c.Servers[0], paused)
}
