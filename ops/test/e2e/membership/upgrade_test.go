//go:build system

package membership

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// upgradingCluster changes the builds of a cluster's servers.
type upgradingCluster struct {
	*cluster.Cluster
	admin e2e.Admin
	names map[uint32]string // a free lock in each initial shard
}

func (c *upgradingCluster) stop(s *cluster.Server) {
	c.T.Helper()
	c.Signal(syscall.SIGTERM, s)
	if code := s.Proc.Wait(c.T, time.Minute); code != 0 {
		c.T.Fatalf("%s exited with status %d", s.Name, code)
	}
}

// roll restarts the servers one at a time with the given binary, as docs/operate/upgrades.md describes. After each
// restart it requests the gated command, which would stop any replica of the old build.
func (c *upgradingCluster) roll(binary string, servers ...*cluster.Server) {
	c.T.Helper()
	for _, s := range servers {
		c.stop(s)
		s.Binary = binary
		c.Restart(s)
		c.admin.Do("cluster status --wait 1m", "healthy")
		c.requestGated()
	}
}

// requestGated requests the gated command in each shard, and returns the number of rejections by the gate.
func (c *upgradingCluster) requestGated() (rejected int) {
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
	defer cancel()
	for _, name := range c.names {
		q := &lockv1.ForceReleaseRequest{Name: name, Token: new(uint64(1)), Reason: gatedReason}
		_, err := e2e.Locks(c.T, c.GRPC).ForceRelease(ctx, q, grpc.WaitForReady(true))
		if status.Code(err) == codes.Unimplemented {
			rejected++
		}
	}
	return rejected
}

// refusesFinalize checks that both the CLI and the server refuse to finalize, and name the cause.
func (c *upgradingCluster) refusesFinalize(cause string) {
	c.T.Helper()
	cluster.Eventually(c.T, 20*time.Second, "upgrade status to name the cause", func() error {
		return e2e.WantText(fmt.Sprint(c.admin.Try("cluster upgrade status")), cause)
	})
	_, cliErr := c.admin.Try("cluster upgrade finalize --yes")
	_, rpcErr := c.Placement().FinalizeUpgrade(c.T.Context(),
		&placementv1.FinalizeUpgradeRequest{Version: 2, Actor: "test"}, grpc.WaitForReady(true))
	for _, err := range []error{cliErr, rpcErr} {
		if err := e2e.WantText(fmt.Sprint(err), cause); err != nil {
			c.T.Fatal(err)
		}
	}
}

// refusesOldBuild starts a stopped server with the old build, which must exit with an explanation.
func (c *upgradingCluster) refusesOldBuild(s *cluster.Server) {
	c.T.Helper()
	var logged []byte
	if s.Proc != nil {
		logged = e2e.Must(os.ReadFile(s.Proc.Log))(c.T)
	}
	s.Binary = cluster.Binary
	c.Launch(s)
	code := s.Proc.Wait(c.T, 30*time.Second)
	log := string(e2e.Must(os.ReadFile(s.Proc.Log))(c.T)[len(logged):])
	if code == 0 || !strings.Contains(log, "is at cluster version 2, but this build supports only up to 1") ||
		strings.Contains(log, "node started") || strings.Contains(log, "panic") {
		c.T.Fatalf("%s with the old build: exit status %d:\n%s", s.Name, code, log)
	}
	refusalTest{c.Cluster}.awaitFinding(s.Name + " [^,]*is at cluster version 2")
	c.T.Logf("%s: %s", s.Name, log[strings.LastIndex(log, "mortise: "):])
}

// TestFleetUpgrade upgrades a cluster under load to a build with a new log command, rolls it back, upgrades it again
// and finalizes. No lock may be lost or granted twice, and the command must take effect only after the finalization.
func TestFleetUpgrade(t *testing.T) {
	old, next := cluster.Binary, buildNext(t)
	c := &upgradingCluster{Cluster: cluster.Start(t, 3)}
	nodes, gateway := c.Servers[:3:3], c.StartGateway("gw", cluster.FreeAddr(t))
	c.admin, c.names = e2e.Admin{T: t, Endpoints: c.Endpoints()}, c.NamePerShard("gated/")
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 16, TTL: 10 * time.Second, Think: 50 * time.Millisecond, Names: 8,
		Contested: 4, Timeout: time.Minute}, c.Endpoints()...)
	held := l.AcquireMany(1000, func(i int) string { return fmt.Sprint("held/", i) })
	ctx, stopChecks := context.WithCancel(t.Context())
	var checks sync.WaitGroup
	defer checks.Wait()
	defer stopChecks()
	checks.Go(func() { l.CheckExclusion(ctx, held, 20*time.Millisecond) })
	checks.Go(func() { l.CheckFIFO(ctx, "queue", l.Clients[:3], 50*time.Millisecond, time.Minute) })
	token := func() uint64 {
		g := e2e.Lock(t, l.Clients[0], c.names[1], time.Minute)
		e2e.Release(t, g)
		return uint64(g.Token())
	}
	first := token()

	c.roll(next, nodes[0])
	c.refusesFinalize("node n2 supports only up to version 1")
	c.admin.Do("shard split 2 --yes --wait", "") // replicas of both builds exchange snapshots and spans
	c.roll(next, nodes[1], nodes[2], gateway)
	if got := c.requestGated(); got != len(c.names) {
		t.Errorf("before finalizing, %d of %d shards rejected the gated command", got, len(c.names))
	}
	c.admin.Do("shard split 3 --yes --wait", "") // the old build must read these snapshots
	c.roll(old, c.Servers...)
	c.admin.Do("cluster upgrade finalize --yes", "no upgrade to finalize")

	c.roll(next, nodes...)
	c.refusesFinalize("gateway gw supports only up to version 1")
	c.roll(next, gateway)
	n3 := nodes[2]
	c.stop(n3)
	c.refusesFinalize("node n3 is unreachable")
	unaware := n3.DataDir + ".unaware" // the directory of a node that misses the finalization
	if err := os.CopyFS(unaware, os.DirFS(n3.DataDir)); err != nil {
		t.Fatal(err)
	}
	c.Restart(n3)
	c.admin.Do("cluster status --wait 1m", "healthy")
	if skipped := token() - first; skipped >= gatedSkip {
		t.Errorf("the gated command took effect before the finalization: tokens advanced by %d", skipped)
	}
	c.admin.Do("cluster upgrade finalize --yes", "the cluster version is now 2")
	cluster.Eventually(t, 30*time.Second, "the gated command to take effect", func() error {
		if rejected, skipped := c.requestGated(), token()-first; rejected > 0 || skipped < gatedSkip {
			return fmt.Errorf("%d shards reject it, and tokens advanced by %d", rejected, skipped)
		}
		return nil
	})

	c.stop(n3)
	c.refusesOldBuild(n3)
	t.Setenv("MORTISE_DATA_DIR", unaware)
	c.refusesOldBuild(n3)
	os.Unsetenv("MORTISE_DATA_DIR")
	c.stop(gateway)
	c.refusesOldBuild(gateway)
	n3.Binary, gateway.Binary = next, next
	c.Restart(n3, gateway)
	c.refusesOldBuild(c.AddNodes(cluster.NodeSpec{Name: "n4"})[0])
	c.admin.Do("cluster status --wait 1m", "healthy")
	if got := len(c.Status().Map.Nodes); got != len(nodes) {
		t.Errorf("the cluster has %d nodes after it refused n4", got)
	}

	stopChecks()
	checks.Wait()
	l.ReleaseMany(held)
	l.Stop()
	e2e.Figure(t, "upgrade, roll-back, upgrade and finalize: %d locks held throughout, %d pairs, longest acquire %v",
		len(held), l.Pairs.Load(), l.Worst.Round(time.Millisecond))
}
