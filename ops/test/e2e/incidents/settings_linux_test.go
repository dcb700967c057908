//go:build system

package incidents

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// expectLeftToDo checks that cluster status shows a finding, and nevertheless lets a rolling restart continue.
func (d *drill) expectLeftToDo(pattern string) {
	d.T.Helper()
	out := (&fixture.Incident{Cluster: d.Cluster}).Shell("mortise cluster status --wait 1m", 0)
	e2e.RequireMatch(d.T, out, `(?s)needs? attention\n.*`+pattern)
}

// reconfigure restarts a server with one changed setting.
func (d *drill) reconfigure(s *cluster.Server, key, value string) {
	d.Kill(s)
	e2e.SetSetting(d.T, s, key, value)
	d.Restart(s)
}

func TestSlowIncidentMissingClientCA(t *testing.T) {
	t.Parallel()
	d := newDrill(cluster.NewSecure(t))
	d.timeout /= 3
	both := slices.Concat(d.CA.Cert, e2e.Must(certauth.NewCA("applications", cluster.CertValidity))(t).Cert)
	trust := func(name string, cas []byte) {
		d.check(os.WriteFile(filepath.Join(d.Dir, name, "clients.crt"), cas, 0o600))
	}
	for _, s := range d.AddNodes(cluster.NodeSpecs(3)...) {
		trust(s.Name, both)
		e2e.SetSetting(t, s, "tls",
			"{cert_file: node.crt, key_file: node.key, ca_file: ca.crt, client_ca_file: clients.crt}")
	}
	trust("n3", d.CA.Cert)
	d.Launch(d.Servers...)
	d.Init("--shards", "1")
	d.WaitReady(d.Servers...)
	d.expectFinding("setting-differs", `tls.client_ca_file .* on node n3; .*applications.* on nodes n1, n2`)
	d.expectLeftToDo("tls.client_ca_file")
	trust("n3", both)
	d.awaitCleared()
}

func TestSlowIncidentZoneSpelledInTwoWays(t *testing.T) {
	specs := cluster.NodeSpecs(3)
	specs[0].Zone, specs[1].Zone, specs[2].Zone = "eu-1a", "EU_1A", "eu-1b"
	d := startDrill(t, specs...)
	d.timeout /= 3
	d.expectFinding("spelling-differs", "zone .*EU_1A on node n2; eu-1a on node n1")
	d.expectLeftToDo("EU_1A")
	d.reconfigure(d.Server("n2"), "zone", "eu-1c")
	d.awaitCleared()
}

// TestSlowIncidentGatewayWithOtherSettings gives a standalone gateway its own fast tier and a forgotten superuser.
func TestSlowIncidentGatewayWithOtherSettings(t *testing.T) {
	t.Parallel()
	const admin = "auth: {superusers: [" + cluster.Admin + "]}\n"
	d := newDrill(cluster.StartSecure(t, cluster.NodeSpec{Name: "n1", ExtraConfig: admin}))
	d.timeout /= 3
	hash := policy.HashToken("weak").String()
	gateway := d.StartGateway("edge", cluster.FreeAddr(t), strings.Replace(admin, "]", `, "`+hash+`"]`, 1),
		"redis: {primaries: ["+cluster.FreeAddr(t)+"]}\n")
	d.expectFinding("setting-differs", `redis.primaries .*127\S+ on gateway edge`)
	d.expectFinding("setting-differs", "auth.superusers .*on gateway edge")
	out := (&fixture.Incident{Cluster: d.Cluster}).Shell("mortise cluster status -o json", 0)
	if strings.Contains(out, strings.TrimPrefix(hash, "sha256:")[:8]) {
		t.Errorf("the status reveals the hash of a token:\n%s", out)
	}
	e2e.SetSetting(t, gateway, "redis", "{}")
	d.reconfigure(gateway, "auth", "{superusers: ["+cluster.Admin+", "+cluster.Admin+"]}")
	d.awaitCleared()
}

func TestSlowIncidentForgottenSteps(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	d.timeout /= 3
	d.do("node drain n2 --yes")
	d.expectFinding("node-drained", "Node n2 is drained")
	d.do("node undrain n2 --yes")
	d.awaitCleared()

	distribute := func(keys string, servers ...*cluster.Server) {
		for _, s := range servers {
			d.check(os.WriteFile(s.ClusterKeyFile, []byte(keys), 0o600))
		}
	}
	old := string(e2e.Must(os.ReadFile(d.KeyFile()))(t))
	staged := old + "staged " + strings.Repeat("a1", 32) + "\n"
	distribute(staged, d.Servers[0])
	d.expectFinding("setting-differs", "cluster_key .*staged .* on node n1")
	d.expectLeftToDo("cluster_key")
	distribute(staged, d.Servers...)
	d.expectFinding("rotation-unfinished", "rotation of the cluster key")
	distribute(old, d.Servers...)
	d.awaitCleared()
}

func TestSlowIncidentQuotaOfPrefix(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(1)...)
	d.timeout /= 3
	d.do("quota set prefix try/ --rate 2 --yes")
	keepTrying(t, e2e.OpenNamed(d.Cluster, "first"), 20)
	keepTrying(t, e2e.OpenNamed(d.Cluster, "second"), 20)
	d.expectFinding("client-throttled", "prefix try/")
	d.awaitDiagnosis("no blame for a client", func(found []fixture.Finding, _ []string) bool {
		return !slices.ContainsFunc(found, func(f fixture.Finding) bool { return f.Object == "first" })
	})
	d.do("quota set prefix try/ --rate 1000 --yes")
	d.awaitCleared()
}
