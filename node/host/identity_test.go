package host

import (
	"context"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/startup"
	"github.com/mortise-lock/mortise/placement"
)

// copyNode stops a node, copies its data directory and restarts it. It returns a configuration for the copy.
func (c *testCluster) copyNode(i int) Config {
	c.t.Helper()
	c.shutDown(i)
	cfg := c.config(i)
	if err := os.CopyFS(cfg.DataDir+"-copy", os.DirFS(cfg.DataDir)); err != nil {
		c.t.Fatal(err)
	}
	cfg.DataDir += "-copy"
	cfg.CloneTimeout = 10 * time.Second
	c.start(i)
	c.ready()
	for _, n := range c.nodes {
		c.eventually("the map lists the new address", func() bool {
			return placement.NodeByID(n.maps.Get(), uint64(c.nodes[i].member.Load().Node)).Address ==
				c.nodes[i].proc.Address
		})
	}
	return cfg
}

func (c *testCluster) shutDown(i int) {
	c.t.Helper()
	n := c.nodes[i]
	c.nodes[i] = nil
	if err := n.Shutdown(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

// runUntilFatal runs a node outside the cluster's bookkeeping and checks the error with which it stops.
func (c *testCluster) runUntilFatal(cfg Config, started func(*Node), want string) {
	c.t.Helper()
	fatal := make(chan error, 1)
	cfg.OnFatal = func(err error) { fatal <- err }
	n, err := Open(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() { _ = n.Kill() }()
	started(n)
	c.eventually("the node stops", func() bool { return len(fatal) > 0 })
	if err := <-fatal; !strings.Contains(err.Error(), want) {
		c.t.Fatalf("stopped with %v, want %q", err, want)
	}
}

func mustNotOpen(t *testing.T, cfg Config, want string) {
	t.Helper()
	n, err := Open(cfg)
	if err == nil {
		_ = n.Kill()
	}
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("Open: %v, want %q", err, want)
	}
}

func TestCloneDoesNotStart(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.init(1)
	mustNotOpen(t, c.copyNode(2), "already running at "+c.nodes[2].proc.Address)
}

func TestRestartInAnotherLocation(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.init(1)
	c.shutDown(0)

	cfg := c.config(0)
	cfg.Region = "us"
	mustNotOpen(t, cfg, "in region eu, but region is now us: set region: eu")

	for _, zone := range []string{"b", ""} {
		cfg = c.config(0)
		cfg.Zone = zone
		n, err := Open(cfg)
		if err != nil {
			t.Fatalf("Open in zone %q: %v", zone, err)
		}
		c.eventually("the map has the new zone", func() bool { return n.maps.Get().Nodes[0].Zone == zone })
		if err := n.Kill(); err != nil {
			t.Fatal(err)
		}
	}
}

// The copied directory's map has an outdated address for the original node, so both run until the copy receives a newer
// map.
func TestLaterCloneExits(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.init(1)
	cfg := c.copyNode(0)
	original := c.nodes[0]
	c.runUntilFatal(cfg, func(clone *Node) {
		if err := original.identity.CheckClone(clone.proc.Address, time.Minute); err != nil {
			t.Errorf("the earlier process yields: %v", err)
		}
		if err := clone.identity.CheckClone(clone.proc.Address, time.Minute); err != nil {
			t.Errorf("a process yields to itself: %v", err)
		}
		m := proto.CloneOf(original.maps.Get())
		m.Generation += 100
		clone.maps.Set(m)
	}, "already running at "+original.proc.Address)
}

func TestCloneOfSlowNodeExits(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.init(1)
	cfg := c.copyNode(0)
	cfg.CloneTimeout = 0
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	slow := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			<-time.After(2 * startup.CloneCheckTimeout)
			return h(ctx, req)
		}))
	nodev1.RegisterPeerServiceServer(slow, c.nodes[0].peerService)
	go slow.Serve(lis)
	defer slow.Stop()
	c.runUntilFatal(cfg, func(clone *Node) {
		m := proto.CloneOf(c.nodes[0].maps.Get())
		m.Generation += 100
		m.Nodes[0].Address = lis.Addr().String()
		clone.maps.Set(m)
	}, "already running at "+lis.Addr().String())
}
