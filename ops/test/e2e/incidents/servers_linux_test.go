//go:build system

package incidents

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/placement"
)

// TestSlowIncidentOutage loses one node after the other.
func TestSlowIncidentOutage(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.monitor()
	d.Kill(d.Server("n3"))
	d.expectFinding("node-down", "n3 is not running")
	d.expectFinding("no-fault-tolerance", "the replicas on n3 are down")
	d.expectAlert("MortiseNoFaultTolerance", "")

	d.Signal(syscall.SIGTERM, d.Server("n2"))
	d.expectFinding("node-stopping", "n2 has received SIGTERM")
	d.expectAlert("MortiseOutageImminent", `finding="node-not-ready"`)

	d.Kill(d.Server("n2"))
	d.expectFinding("shard-unavailable", "2 of 2 shards")
	d.expectAlert("MortiseShardUnavailable", "")
	d.expectAlert("MortiseShardInterrupted", "")
	d.expectAlert("MortiseLastingFinding", `finding="node-down"`)

	d.Kill(d.Server("n1"))
	d.expectAlert("MortiseHealthMissing", "")
	d.Restart(d.Servers...)
	d.awaitCleared()
}

// TestSlowIncidentLostCapacity loses two of five fixed hosts, one after the other. The shards shrink to three voters,
// which must end neither the finding nor the alert. One host is then replaced, and the other decommissioned.
func TestSlowIncidentLostCapacity(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(5)...)
	d.monitor()
	d.do("shard balance set --replace-after 10s --yes")
	for _, name := range []string{"n5", "n4"} {
		d.Kill(d.Server(name))
		time.Sleep(2 * placement.UrgentRepairAfter)
	}
	d.expectFinding("node-down", "n4 is not running.* replicas of 0 shards")
	d.expectFinding("node-down", "n5 is not running.* replicas of 0 shards")
	d.expectAlert("MortiseLastingFinding", `finding="node-down"`)

	d.WaitReady(e2e.AddNode(d.Cluster, "n6", d.Server("n4").Zone))
	d.expectFinding("node-down", "n5 is not running")
	d.do("node decommission n5 --yes --wait 1m")
	d.awaitCleared()
	d.do("cluster status --wait 1m")
}

func TestSlowIncidentCrashingLeader(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.monitor()
	n2 := d.Server("n2")
	for range 3 {
		d.SpreadLeaders() // n2 leads shard 1
		d.Kill(n2)
		d.Leaders()
		d.Restart(n2)
		time.Sleep(2 * time.Second) // Prometheus must scrape each process
	}
	d.expectAlert("MortiseServerRestarting", "")
	d.expectFinding("frequent-elections", `\(1\) have failed up to \d times`)
	d.expectAlert("MortiseLastingFinding", `finding="frequent-elections"`)
	d.timeout += 5 * time.Minute
	d.awaitCleared()
}

func TestSlowIncidentStorage(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	c, n3 := fixture.StorageCluster{Cluster: d.Cluster}, d.Server("n3")
	restore := c.BackUp(n3)
	c.Token("pay")
	c.Interrupt(n3)
	restore()
	d.Launch(n3)
	d.expectFinding("node-exited", "n3 has exited: .* is quarantined")
	d.WaitExited(n3)
	d.Launch(n3)
	d.expectFinding("data-lost", "n3 has moved its data")
	d.expectFinding("data-quarantined", "n3 has rejoined without the data")
	d.check(os.RemoveAll(filepath.Join(n3.DataDir, "quarantine")))
	d.awaitCleared()

	d.do("cluster status --wait 1m")
	d.Kill(n3)
	freeze, thaw := fixture.Freezable(t, n3)
	d.Restart(n3)
	freeze()
	c.Token("pay")
	d.expectFinding("node-not-ready", "n3 is not ready: .*the disk is stalled")
	thaw()
	d.awaitCleared()
}

// TestSlowIncidentMaintenance leaves each kind of maintenance unfinished, while one node grows into a cluster.
func TestSlowIncidentMaintenance(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(1)...)
	d.monitor()
	d.do("shard balance pause --yes --reason test")
	d.expectFinding("balancer-paused", "The balancer was paused")
	d.Restart(d.AddNodes(cluster.NodeSpecs(3)[1:]...)...)
	d.expectFinding("shard-degraded", "A replica is missing")
	d.expectFinding("no-fault-tolerance", "too few replicas")
	d.expectAlert("MortiseMaintenanceUnfinished", "")
	d.do("shard balance resume --yes")
	d.awaitCleared()

	n3, other := d.Server("n3"), filepath.Join(t.TempDir(), "mortise")
	build := exec.Command("go", "build", "-ldflags=-w -X main.version=other", "-o", other,
		e2e.Repository+"/ops/mortise")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	restart := func(binary, zone string) {
		d.Kill(n3)
		n3.Binary = binary
		e2e.SetSetting(t, n3, "zone", zone)
		d.Restart(n3)
	}
	restart(other, `""`)
	d.expectFinding("version-skew", "version differs .*other on node n3")
	d.expectFinding("zones-incomplete", "may not survive the loss of a zone")
	restart("", "z3")
	d.awaitCleared()
}

// TestSlowIncidentStuckDrain drains two nodes of three. The third then fails, so that no node may take their leaders.
func TestSlowIncidentStuckDrain(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.do("node drain n1 --yes")
	d.do("node drain n2 --yes")
	d.Kill(d.Server("n3"))
	d.expectFinding("node-stuck", "Node n[12] cannot finish draining: n[12] still leads")
	d.Restart(d.Server("n3"))
	d.awaitCleared()
}

// TestSlowIncidentStuckDecommission decommissions a node while its only successor is drained.
func TestSlowIncidentStuckDecommission(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.WaitReady(e2e.AddNode(d.Cluster, "n4", d.Server("n3").Zone))
	d.do("node drain n4 --yes")
	d.do("node decommission n3 --yes")
	d.expectFinding("node-stuck", "Node n3 cannot finish decommissioning")
	d.do("node undrain n4 --yes")
	d.awaitCleared()
}

// TestSlowIncidentZoneMajority repairs the shards during the outage of a zone, which ends while the balancer is paused.
func TestSlowIncidentZoneMajority(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.WaitReady(e2e.AddNode(d.Cluster, "n4", d.Server("n1").Zone))
	d.Kill(d.Server("n3"))
	d.expectFinding("zone-majority", "The loss of one zone would stop 2 of 2 shards")
	d.do("shard balance pause --yes --reason test")
	d.Restart(d.Server("n3"))
	e2e.RequireMatch(t, (&fixture.Incident{Cluster: d.Cluster}).Shell("mortise cluster status --wait 5s 2>&1", 3),
		"2 of 2 shards have a majority in one zone")
	d.do("shard balance resume --yes")
	d.awaitCleared()
	d.do("cluster status --wait 1m")
}

// TestSlowIncidentMisconfiguredServers gives servers the wrong cluster key, no TLS, and the wrong CA.
func TestSlowIncidentMisconfiguredServers(t *testing.T) {
	t.Parallel()
	d := newDrill(cluster.StartSecure(t, cluster.NodeSpecs(3)...))
	n4, gateway := d.AddNodes(cluster.NodeSpec{Name: "n4"})[0], d.AddGateway("edge", cluster.FreeAddr(t))
	for _, s := range []*cluster.Server{n4, gateway} {
		d.check(os.WriteFile(s.ClusterKeyFile, []byte(strings.Repeat("a1", 32)), 0o600))
	}
	own := d.CA
	d.CA = nil
	plain := d.AddGateway("plain", cluster.FreeAddr(t))
	d.CA = own
	d.Launch(n4, gateway, plain)
	d.expectFinding("foreign-node", "has a different cluster key")
	d.expectFinding("join-refused", "cannot join.*does not use TLS")
	d.expectFinding("gateway-down", "edge is not ready: .*cluster key differs")
	d.Kill(n4, plain)
	d.check(os.WriteFile(gateway.ClusterKeyFile, e2e.Must(os.ReadFile(d.KeyFile()))(t), 0o600))
	d.awaitCleared()

	n3 := d.Server("n3")
	restartWith := func(ca *certauth.CA) {
		d.Kill(n3)
		d.CA = ca
		d.IssueNode(n3.Name)
		d.CA = own
		d.check(os.WriteFile(n3.TLS.CAFile, ca.Cert, 0o600))
		d.Launch(n3)
	}
	restartWith(e2e.Must(certauth.NewCA("other", cluster.CertValidity))(t))
	d.expectFinding("tls-failing", "TLS fails between node n3 and nodes n1, n2")
	restartWith(own)
	d.awaitCleared()
}

// TestSlowIncidentWrongAddress lets a node advertise a name that does not resolve.
func TestSlowIncidentWrongAddress(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	n3 := d.Server("n3")
	restart := func(env ...string) {
		d.Kill(n3)
		n3.Env = env
		d.Launch(n3)
	}
	restart("MORTISE_ADVERTISE=missing.test:7600")
	d.expectFinding("wrong-address", "does not lead from nodes n1, n2 to node n3")
	restart()
	d.awaitCleared()
}

// TestSlowIncidentNoGateway has a node without a gateway, and a standalone gateway that cannot reach it.
func TestSlowIncidentNoGateway(t *testing.T) {
	d := startDrill(t, cluster.NodeSpec{Name: "n1", ExtraConfig: "metrics_listen: " + cluster.FreeAddr(t) + "\n"})
	n1, gateway := d.Server("n1"), d.AddGateway("edge", cluster.FreeAddr(t))
	d.Kill(n1)
	n1.ConfigFile = e2e.Edit(t, n1.ConfigFile, "grpc: "+n1.GRPC+"\n  http: "+n1.HTTP, "enabled: false")
	n1.HTTP, d.GRPC = n1.MetricsListen, gateway.GRPC
	gateway.Env = []string{"MORTISE_GATEWAY_SEEDS=" + cluster.FreeAddr(t)}
	d.Launch(n1, gateway)
	d.monitor()
	d.expectAlert("MortiseNoGateway", "")
	d.expectAlert("MortiseGatewayIsolated", "")
	d.Kill(gateway)
	gateway.Env = nil
	d.Restart(gateway)
	d.awaitCleared()
}
