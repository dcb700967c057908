//go:build system

package upgrade

import (
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestUnfinalizedUpgrade checks that an upgrade is reported until its last step, and that the wait between the steps
// succeeds with both CLIs.
func TestUnfinalizedUpgrade(t *testing.T) {
	released := binaryOf(t, releasedCommit)
	t.Parallel()
	c := newCluster(t, released)
	c.Launch(c.addNodes(released, "eu1", "eu2", "eu3")...)
	c.Init("--shards", "1")
	for i, s := range c.Servers {
		c.stop(s)
		s.Binary = cluster.Binary
		c.Restart(s)
		for _, c.cli = range []string{released, cluster.Binary} {
			c.awaitHealthy()
		}
		if out, err := c.tryAdmin("cluster diagnose"); err == nil {
			t.Fatalf("with %d upgraded nodes: %s", i+1, out)
		}
	}
	c.expectFinding("upgrade-unfinalized", "mortise cluster upgrade finalize")
	c.must(e2e.WantText(c.admin("cluster status"), "is not finalized"))
	c.admin("cluster upgrade finalize --yes")
	c.awaitOutput("cluster diagnose", "no problems found")
}
