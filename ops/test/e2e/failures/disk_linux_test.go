//go:build system

package failures

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// TestDiskStall freezes the disk of one node of three. The node must report the stall in /readyz and its
// metrics, lose its leaders, and recover after the thaw. With -long a second freeze lasts until the node logs
// a fatal error and closes its listeners; no lock may be lost after its restart.
func TestDiskStall(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	specs := cluster.NodeSpecs(3)
	specs[0].ExtraConfig = "metrics_listen: " + cluster.FreeAddr(t) + "\n"
	c := cluster.StartNodes(t, specs...)
	s := c.Servers[0]
	c.GRPC, c.HTTP = c.Servers[1].GRPC, c.Servers[1].HTTP
	c.Kill(s)
	freeze, thaw := fixture.Freezable(t, s)
	own := s.MetricsListen
	c.Restart(s)
	node := c.NodeID(s)
	if conn, err := net.Dial("tcp", s.Listen); err != nil {
		t.Fatal(err)
	} else {
		conn.Close()
	}
	client := e2e.Open(t, "disk", 10*time.Second, c.GRPC)
	names, others := c.NamePerShard("probe/"), c.NamePerShard("frozen/")
	for _, name := range names {
		e2e.Lock(t, client, name, 10*time.Second)
	}

	frozen := func() time.Time {
		t.Helper()
		for id := range names { // make the node lead every second shard
			if id%2 == 0 {
				cluster.Eventually(t, 20*time.Second, "a transfer", func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					_, err := c.Placement().TransferLeader(ctx,
						&placementv1.TransferLeaderRequest{Shard: id, ToNode: node})
					return err
				})
			}
		}
		freeze()
		began := time.Now()
		second := e2e.Open(t, "disk, too", 10*time.Second, c.GRPC)
		for _, name := range others { // force a write in every shard
			e2e.Lock(t, second, name, 15*time.Second)
		}
		_ = second.Close(t.Context())
		e2e.Figure(t, "after one of three disks froze, a lock of each of %d shards was taken within %v, one shard "+
			"after the other", len(names), time.Since(began).Round(time.Millisecond))
		cluster.Eventually(t, 20*time.Second, "the node to report the disk stall", func() error {
			code, body, err := cluster.Get(own, "/readyz")
			if err != nil || code != http.StatusServiceUnavailable || !strings.Contains(body, "the disk is stalled") {
				return fmt.Errorf("%d %s, %v", code, body, err)
			}
			return nil
		})
		// The test has forced no write in the meta shard, whose leader may thus move only after the report.
		cluster.Eventually(t, 20*time.Second, "the metric and the handover", func() error {
			if v := cluster.Metric(t, own, "mortise_node_disk_stalled_seconds"); v < 2 {
				return fmt.Errorf("reported stall is %v s, want at least 2 s", v)
			}
			for id, l := range c.Leaders() {
				if l == s {
					return fmt.Errorf("shard %d is still led by the node whose disk is frozen", id)
				}
			}
			return nil
		})
		return began
	}
	frozen()
	thaw()
	cluster.Eventually(t, 20*time.Second, "the node to be ready again", func() error { return cluster.Ready(own) })
	if !*e2e.Long {
		return
	}
	began := frozen()
	cluster.Eventually(t, 90*time.Second, "the node to close its listener", func() error {
		conn, err := net.Dial("tcp", s.Listen)
		if err == nil {
			conn.Close()
			return fmt.Errorf("still accepting connections")
		}
		return nil
	})
	e2e.Figure(t, "the node shut down %v after its disk froze", time.Since(began).Round(time.Second))
	s.Proc.WaitLog(t, `fatal error; stopping the node.*disk stall`, 5*time.Second)
	// A process cannot exit while it is blocked in a write to a frozen file system.
	thaw()
	if s.Proc.Wait(t, 10*time.Second) == 0 {
		t.Error("exit status 0, want a failure")
	}
	c.Restart(s)
	for _, name := range names {
		if d := e2e.Describe(t, c.HTTP, name); len(d["holders"].([]any)) != 1 {
			t.Errorf("%s: %v", name, d)
		}
	}
}
