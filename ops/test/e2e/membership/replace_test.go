//go:build system

package membership

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/placement"
)

const replacedPolicy = `
identities:
  - name: app
    certificates: [app]
    tokens: [{hash: "sha256:6b86b273ff34fce19d6b804eff5a3f5747ada4eaa22f1d49c01e52ddb7875b4b"}]
    grants: [{prefix: "", verbs: [acquire, read]}]
`

// launchRegions starts one node per name, in the region that its first two letters spell.
func launchRegions(c *cluster.Cluster, names ...string) *fixture.TenantCluster {
	var specs []cluster.NodeSpec
	for _, name := range names {
		specs = append(specs, cluster.NodeSpec{
			Name: name, Region: name[:2], ExtraConfig: "auth: {superusers: [" + cluster.Admin + "]}\n",
		})
	}
	c.Launch(c.AddNodes(specs...)...)
	return &fixture.TenantCluster{Cluster: c}
}

// TestRemoveRegionAndReplaceCluster exports a cluster, which then loses a region, promotes its pin and removes it. A
// cluster created from that older export must have the same configuration and higher fencing tokens, and must not
// start while the old one runs or has valid leases.
func TestRemoveRegionAndReplaceCluster(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	const root, ttl = cluster.Admin, 3 * time.Second
	old := launchRegions(cluster.NewSecure(t), "eu1", "eu2", "eu3", "us1")
	for range 2 { // as after a lost response
		old.Init("--shards", "1", "--token-floor", "3000000000000000") // ahead of the clock until 2060
	}
	old.WaitReady(old.Servers...)
	old.Apply(t, root, replacedPolicy)
	old.CLIAs(t, root, "pin set pay/ us --fallback eu --yes --wait", 0, "are in region us")
	old.CLIAs(t, root, "quota set name pay/hot --rate 77 --yes", 0, "")
	old.CLIAs(t, root, "strict-only add pay/* --yes", 0, "")
	file := filepath.Join(t.TempDir(), "cluster.json")
	old.CLIAs(t, "app", "cluster export "+file, 77, "admin")
	old.CLIAs(t, root, "cluster export "+file, 0, "2 pins and an access policy")
	if mode := e2e.Must(os.Stat(file))(t).Mode().Perm(); mode != 0o600 {
		t.Errorf("the export has mode %v", mode)
	}

	// The session has a registration in the shard that is removed.
	client := old.SDK(t, "app", nil, time.Minute)
	kept := e2e.Lock(t, client, "kept", time.Minute)
	e2e.Release(t, e2e.Lock(t, client, "pay/1", time.Minute))
	old.CLIAs(t, root, "region remove us --yes", 1, "node us1 is reachable")
	old.Kill(old.Server("us1"))
	old.CLIAs(t, root, "region remove us --yes", 1, "mortise pin promote pay/")
	cluster.Eventually(t, time.Minute, "the promotion", func() error {
		out, errs, _ := cluster.CLI(t, old.ClientEnv(root), "pin", "promote", "pay/", "--yes", "--cluster",
			old.Status().Map.ClusterId)
		return e2e.WantText(out+errs, "now served by region eu")
	})
	old.CLIAs(t, root, "region remove us --yes --wait 3m", 0, "region us has been removed")
	old.CLIAs(t, root, "cluster status --wait 1m", 0, "healthy")
	last := e2e.Lock(t, client, "pay/1", time.Minute)
	e2e.Release(t, last)
	e2e.Release(t, kept)
	if err := client.Close(t.Context()); err != nil {
		t.Errorf("closing a session that used the removed region: %v", err)
	}
	old.Launch(old.Server("us1"))
	old.Server("us1").Proc.WaitLog(t, "has been removed from the cluster|has left the cluster", time.Minute)
	old.Server("us1").Proc.Kill()

	base := cluster.NewSecure(t)
	base.CA = old.CA
	if err := os.WriteFile(base.CAFile(), old.CA.Cert, 0o600); err != nil {
		t.Fatal(err)
	}
	c := launchRegions(base, "ap1", "eu1", "us1")
	initFrom := fmt.Sprintf("server init --yes --shards 1 --from %s --longest-ttl %v", file, ttl)
	cluster.Eventually(t, time.Minute, "a refusal while the old cluster runs", func() error {
		_, errs, _ := cluster.CLI(t, c.ClientEnv(root), strings.Fields(initFrom)...)
		return e2e.WantText(errs, "must be stopped first, but its node at "+old.Servers[0].Listen+" is running")
	})
	c.CLIAs(t, root, initFrom+" --stopped-at 2020-01-01T00:00:00Z", 2, "must not precede the export")
	old.Kill(old.Servers[:2]...)
	old.Signal(syscall.SIGSTOP, old.Servers[2])
	c.CLIAs(t, root, initFrom, 1, "an unidentified process listens")
	old.Kill(old.Servers[2])
	stopped := time.Now()
	c.CLIAs(t, root, initFrom, 0, "all shards are ready")
	if waited := time.Since(stopped); waited < ttl {
		t.Errorf("the new cluster started after %v, before the leases of %v had ended", waited, ttl)
	}
	c.CLIAs(t, root, initFrom, 0, "already initialized; nothing was changed")

	c.CLIAs(t, root, "quota ls", 0, "77")
	c.CLIAs(t, root, "strict-only ls", 0, "pay/*")
	c.CLIAs(t, "stranger", "lock ls", 77, "")
	client = c.SDK(t, "app", nil, time.Minute)
	for name, region := range map[string]string{"pay/1": "us", "kept": "eu"} {
		cluster.Eventually(t, time.Minute, name+" to be in its home region", func() error {
			return checkRegion(c, name, region)
		})
		if g := e2e.Lock(t, client, name, time.Minute); g.Token() <= last.Token() {
			t.Errorf("%s has token %d, but the old cluster issued %d", name, g.Token(), last.Token())
		}
	}
	c.AwaitLog(t, "action=Init", "with 1 identities", "result=OK")
	if log := string(e2e.Must(os.ReadFile(c.Servers[0].Proc.Log))(t)); strings.Contains(log, "6b86b273") {
		t.Error("the audit log has a token hash")
	}
}

// checkRegion returns an error unless the map assigns the lock name to a shard in the region.
func checkRegion(c *fixture.TenantCluster, name, region string) error {
	m := c.Status().Map
	id, _ := e2e.Must(placement.RouterFromMap(m))(c.T).Route(name)
	return e2e.WantText(placement.ShardByID(m, uint32(id)).GetRegion(), region)
}
