//go:build system

package incidents

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRestartWhileNodeIsLossy begins a rolling restart when n3 has been losing 30% of its packets for 20 s. The quorum
// of n2 and n3 could not renew the leases, so n1 must keep serving, and no command may say that it can stop.
func TestRestartWhileNodeIsLossy(t *testing.T) {
	t.Parallel()
	c, net := startOnNetwork(t, slices.Collect(slices.Chunk(cluster.NodeSpecs(3), 1))...)
	n1, in := c.Servers[0], &fixture.Incident{Cluster: c}
	c.GRPC = c.Servers[1].GRPC
	var held []*mortise.Grant
	for i := range 22 {
		client := e2e.Open(t, fmt.Sprint("holder-", i), 10*time.Second, c.Endpoints()...)
		for _, name := range c.NamePerShard(fmt.Sprint("held/", i, "/")) {
			held = append(held, e2e.Lock(t, client, name, 20*time.Second))
		}
	}
	setLinksOfN3 := func(l wan.Link) {
		for _, r := range net.Regions[:2] {
			net.Set(r, net.Regions[2], l)
			net.Set(net.Regions[2], r, l)
		}
	}
	requireRefusal := func(args ...string) {
		if out, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin), args...); status == 0 {
			t.Errorf("%v has passed: %s%s", args, errs, out)
		}
	}
	setLinksOfN3(wan.Link{Loss: 0.3})
	time.Sleep(20 * time.Second)

	c.Signal(syscall.SIGTERM, n1)
	select {
	case <-n1.Proc.Done:
		t.Error("n1 has exited")
		time.Sleep(30 * time.Second)
	case <-time.After(30 * time.Second):
	}
	setLinksOfN3(wan.Link{})
	n1.Proc.Wait(t, 2*time.Minute)
	c.Restart(n1)
	in.Shell("mortise cluster status --wait 2m", 0)

	setLinksOfN3(wan.Link{Loss: 0.3})
	time.Sleep(20 * time.Second)
	requireRefusal("cluster", "status", "--wait", "10s")
	requireRefusal("node", "drain", "n1", "--yes", "--wait", "10s")
	setLinksOfN3(wan.Link{})
	in.Shell("mortise node drain n1 --yes --wait 2m", 0)
	e2e.ReleaseAll(t, held)
}

// TestSlowIncidentFlappingLink interrupts a link twice. The link works whenever it is diagnosed.
func TestSlowIncidentFlappingLink(t *testing.T) {
	t.Parallel()
	c, net := startOnNetwork(t, slices.Collect(slices.Chunk(cluster.NodeSpecs(3), 1))...)
	(&fixture.Incident{Cluster: c}).Shell("mortise cluster status --wait 1m", 0)
	for _, l := range []wan.Link{{CutPort: internalPort}, {}, {CutPort: internalPort}, {}} {
		net.Set(net.Regions[0], net.Regions[1], l)
		time.Sleep(5 * time.Second)
	}
	awaitCauses(t, c, c.Servers[2], "^link-late: .* links: n1 to n2")
	awaitCauses(t, c, c.Servers[2])
}
