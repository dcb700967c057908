//go:build system

package chaos

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestReplicationOverFailedLink cuts the link between two leaders. Both nodes must stay ready, and a split must succeed
// although its new shard starts at one end of the link and needs a replica at the other.
func TestReplicationOverFailedLink(t *testing.T) {
	w := newWorld(t, 1)
	a, b := w.servers[0], w.servers[1]
	run := func(args ...string) {
		t.Helper()
		cluster.Eventually(t, time.Minute, fmt.Sprint(args), func() error {
			if out, err := w.cli(a.GRPC, args...); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	}
	run("shard", "transfer-leader", "1", "--to", a.Name, "--yes")
	run("shard", "transfer-leader", "2", "--to", b.Name, "--yes")
	defer a.host.dropTo(b.host)()
	defer b.host.dropTo(a.host)()
	a.Proc.WaitLog(t, "relaying through another node", 20*time.Second)
	run("shard", "split", "1", "--yes")
	cluster.Eventually(t, time.Minute, "the new shard to have all replicas", func() error {
		st, err := w.clusterStatus(a.GRPC)
		if err == nil && (len(st.NodesNotReady)+len(st.ShardsUnderReplicated)+len(st.ShardsLagging) > 0 ||
			len(st.Placement.Migrations) > 0) {
			err = fmt.Errorf("%+v", st)
		}
		return err
	})
}
