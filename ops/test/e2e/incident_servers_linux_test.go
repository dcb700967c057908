package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestSlowIncidentOutage loses one node after the other.
func TestSlowIncidentOutage(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.monitor()
	d.Kill(d.Server("n3"))
	d.expectFinding(diagnosis.NodeDown, "n3 is not running")
	d.expectFinding(diagnosis.NoFaultTolerance, "the replicas on n3 are down")
	d.expectAlert("MortiseNoFaultTolerance", "")

	d.Signal(syscall.SIGTERM, d.Server("n2"))
	d.expectFinding(diagnosis.NodeNotReady, "n2 has received SIGTERM")
	d.expectAlert("MortiseOutageImminent", `finding="node-not-ready"`)

	d.Kill(d.Server("n2"))
	d.expectFinding(diagnosis.ShardUnavailable, "2 of 2 shards")
	d.expectAlert("MortiseShardUnavailable", "")
	d.expectAlert("MortiseShardInterrupted", "")
	d.expectAlert("MortiseLastingFinding", `finding="node-down"`)

	d.Kill(d.Server("n1"))
	d.expectAlert("MortiseHealthMissing", "")
	d.Restart(d.Servers...)
	d.awaitCleared()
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
	d.expectFinding(diagnosis.FrequentElections, `\(1\) have failed up to \d times`)
	d.expectAlert("MortiseLastingFinding", `finding="frequent-elections"`)
	d.timeout += 5 * time.Minute
	d.awaitCleared()
}

func TestSlowIncidentStorage(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	c, n3 := storageCluster{d.Cluster}, d.Server("n3")
	restore := c.backUp(n3)
	c.token("pay")
	c.stop(n3)
	restore()
	d.Launch(n3)
	d.expectFinding(diagnosis.NodeDown, "n3 has exited: .* is quarantined")
	d.WaitExited(n3)
	d.Launch(n3)
	d.expectFinding(diagnosis.DataLost, "n3 has moved its data")
	d.expectFinding(diagnosis.DataLost, "n3 has rejoined without the data")
	d.check(os.RemoveAll(filepath.Join(n3.DataDir, "quarantine")))
	d.awaitCleared()

	d.do("cluster status --wait 1m")
	d.Kill(n3)
	freeze, thaw := freezable(t, n3)
	d.Restart(n3)
	freeze()
	c.token("pay")
	d.expectFinding(diagnosis.NodeNotReady, "n3 is not ready: .*the disk is stalled")
	thaw()
	d.awaitCleared()
}

// TestSlowIncidentMaintenance leaves each kind of maintenance unfinished, while one node grows into a cluster.
func TestSlowIncidentMaintenance(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(1)...)
	d.monitor()
	d.do("shard balance pause --yes --reason test")
	d.expectFinding(diagnosis.MaintenanceUnfinished, "The balancer was paused")
	d.Restart(d.AddNodes(cluster.NodeSpecs(3)[1:]...)...)
	d.expectFinding(diagnosis.ShardDegraded, "A replica is missing")
	d.expectFinding(diagnosis.NoFaultTolerance, "too few replicas")
	d.expectAlert("MortiseMaintenanceUnfinished", "")
	d.do("shard balance resume --yes")
	d.awaitCleared()

	n3, other := d.Server("n3"), filepath.Join(t.TempDir(), "mortise")
	build := exec.Command("go", "build", "-ldflags=-w -X main.version=other", "-o", other, repository+"/ops/mortise")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	restart := func(binary, zone string) {
		d.Kill(n3)
		n3.Binary = binary
		setSetting(t, n3, "zone", zone)
		d.Restart(n3)
	}
	restart(other, `""`)
	d.expectFinding(diagnosis.MaintenanceUnfinished, "different versions: .*other on 1 node")
	d.expectFinding(diagnosis.MaintenanceUnfinished, "may not survive the loss of a zone")
	restart("", "z3")
	d.awaitCleared()
}

// TestSlowIncidentStuckDrain drains two nodes of three. The third then fails, so that no node may take their leaders.
func TestSlowIncidentStuckDrain(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.do("node drain n1 --yes")
	d.do("node drain n2 --yes")
	d.Kill(d.Server("n3"))
	d.expectFinding(diagnosis.OperationStuck, "Node n[12] cannot finish draining: n[12] still leads")
	d.Restart(d.Server("n3"))
	d.awaitCleared()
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
	d.expectFinding(diagnosis.JoinRefused, "has a different cluster key")
	d.expectFinding(diagnosis.JoinRefused, "cannot join.*does not use TLS")
	d.expectFinding(diagnosis.GatewayDown, "edge is not ready: .*cluster key differs")
	d.Kill(n4, plain)
	d.check(os.WriteFile(gateway.ClusterKeyFile, must(os.ReadFile(d.KeyFile()))(t), 0o600))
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
	restartWith(must(certauth.NewCA("other", cluster.CertValidity))(t))
	d.expectFinding(diagnosis.CertificateOrKey, "TLS fails between node n3 and nodes n1, n2")
	restartWith(own)
	d.awaitCleared()
}

// TestSlowIncidentNoGateway has a node without a gateway, and a standalone gateway that cannot reach it.
func TestSlowIncidentNoGateway(t *testing.T) {
	d := startDrill(t, cluster.NodeSpec{Name: "n1", ExtraConfig: "metrics_listen: " + cluster.FreeAddr(t) + "\n"})
	n1, gateway := d.Server("n1"), d.AddGateway("edge", cluster.FreeAddr(t))
	d.Kill(n1)
	n1.ConfigFile = edit(t, n1.ConfigFile, "grpc: "+n1.GRPC+"\n  http: "+n1.HTTP, "enabled: false")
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
