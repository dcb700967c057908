//go:build system

package membership

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestDefaultHomeIsRedundant initializes the layout of the guide, in which the name of the tiebreaker sorts first. No
// name may depend on that node, and the cluster must not be healthy while an admin pins some to it.
func TestDefaultHomeIsRedundant(t *testing.T) {
	t.Parallel()
	const root = cluster.Admin
	c := launchRegions(cluster.NewSecure(t), "ap1", "eu1", "eu2", "eu3", "us1", "us2", "us3")
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	if err := checkRegion(c, "unpinned", "eu"); err != nil {
		t.Error(err)
	}

	c.CLIAs(t, root, "pin set small/ ap --yes --wait 2m", 0, "have no redundancy in region ap")
	cluster.Eventually(t, time.Minute, "the finding", func() error {
		out, _, _ := cluster.CLI(t, c.ClientEnv(root), "cluster", "diagnose")
		return e2e.WantText(out, "One failure would stop")
	})
	c.CLIAs(t, root, "cluster status --wait 1s", 3, "shards have no redundancy")
	c.CLIAs(t, root, "pin rm small/ --yes --wait 2m", 0, "are in region eu")
	c.CLIAs(t, root, "cluster status --wait 1m", 0, "healthy")

	c.Kill(c.Server("ap1"))
	c.GRPC = c.Server("eu1").GRPC
	e2e.Release(t, e2e.Lock(t, e2e.OpenNamed(c.Cluster, "holder"), "unpinned", time.Minute))
}
