package host

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore/disk"
)

// stallingDisk is a file system whose writes can be made to block.
type stallingDisk struct {
	vfs.FS
	stalled atomic.Bool
	once    sync.Once
	release chan struct{}
}

func newStallingDisk() *stallingDisk {
	d := &stallingDisk{release: make(chan struct{})}
	d.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if d.stalled.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			<-d.release
		}
		return nil
	}))
	return d
}

// resume ends the stall.
func (d *stallingDisk) resume() {
	d.stalled.Store(false)
	d.once.Do(func() { close(d.release) })
}

// withStalledDisk starts a cluster and pauses the disk of node i, the leader of shard 1.
func withStalledDisk(t *testing.T, giveUp time.Duration) (c *testCluster, m *placementv1.Map, i int, d *stallingDisk) {
	disks := make([]*stallingDisk, 3)
	for i := range disks {
		disks[i] = newStallingDisk()
	}
	c = newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.Store = disk.Options{
			FS: disks[i], SlowThreshold: 200 * time.Millisecond, StallThreshold: 300 * time.Millisecond,
			WatermarkInterval: 100 * time.Millisecond, StallTimeout: giveUp,
		}
	})
	m = c.init(6)
	i = c.leader()
	d = disks[i]
	t.Cleanup(d.resume)
	d.stalled.Store(true)
	return c, m, i, d
}

func healthOf(t *testing.T, n *Node) healthpb.HealthCheckResponse_ServingStatus {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+n.Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	r, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	return r.Status
}

// metric returns the value of an unlabeled node metric.
func metric(t *testing.T, n *Node, name string) float64 {
	t.Helper()
	all, err := n.proc.Config.Registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range all {
		if f.GetName() == "mortise_node_"+name {
			return f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}

// A node with a stalled disk becomes unready, gives up its leaderships, and recovers with the disk.
func TestDiskStall(t *testing.T) {
	t.Parallel()
	c, m, i, d := withStalledDisk(t, time.Hour)
	n := c.nodes[i]
	c.eventually("the node reports the stall", func() bool {
		return strings.Contains(n.Unready(), "the disk is stalled")
	})
	// The health service is updated after Unready.
	c.eventually("the node is not ready, with a stall of at least 0.3 s", func() bool {
		return !n.Ready() && healthOf(t, n) == healthpb.HealthCheckResponse_NOT_SERVING &&
			metric(t, n, "disk_stalled_seconds") >= 0.3
	})
	c.eventually("all nodes agree that the leaders have moved", func() bool {
		for _, at := range c.nodes {
			for _, s := range m.Shards {
				if l := at.leaders.Get(shardID(s.Id)).Leader; l == 0 || int(l) == i+1 {
					return false
				}
			}
		}
		return true
	})
	g := &testGateway{c: c}
	for _, s := range m.Shards[1:] {
		g.closeSession(s.Id, 1)
	}
	d.resume()
	c.eventually("the node's health recovers", func() bool {
		return n.Ready() && healthOf(t, n) == healthpb.HealthCheckResponse_SERVING &&
			metric(t, n, "disk_stalled_seconds") == 0
	})
	if metric(t, n, "slow_file_operations_total") == 0 {
		t.Error("no slow operation was counted")
	}
	checkStateHashes(t, c, len(m.Shards))
}

// After a permanent stall, the node reports one fatal error and closes its listener.
func TestPermanentDiskStall(t *testing.T) {
	t.Parallel()
	c, m, i, _ := withStalledDisk(t, 10*time.Second) // the other nodes' real disks must stay below this timeout
	n := c.nodes[i]
	var err error
	select {
	case err = <-c.fatal:
	case <-time.After(time.Minute):
		t.Fatal("the node did not stop")
	}
	if !errors.Is(err, disk.ErrStalled) || !strings.Contains(err.Error(), n.proc.Config.DataDir) {
		t.Errorf("ended with %v, want ErrStalled and the directory", err)
	}
	if n.Ready() {
		t.Error("the node is still ready")
	}
	// The node reports the error after disconnectTimeout even if its listener is not closed yet.
	c.eventually("the node refuses connections", func() bool {
		conn, err := net.Dial("tcp", n.Address())
		if err == nil {
			conn.Close()
		}
		return err != nil
	})
	g := &testGateway{c: c}
	for _, s := range m.Shards[1:] {
		g.closeSession(s.Id, 1)
	}
	if err := n.Kill(); !errors.Is(err, disk.ErrStalled) {
		t.Errorf("stopped with %v", err)
	}
	c.nodes[i] = nil
}
