//go:build system

package incidents

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// restartRig is a cluster whose clients hold 132 locks, and whose last node can lose packets.
type restartRig struct {
	*cluster.Cluster
	in   *fixture.Incident
	net  *wan.Network
	held []*mortise.Grant
}

// startRestartRig gives all leaders to the node with the given name.
func startRestartRig(t *testing.T, nodes int, leader string) *restartRig {
	t.Parallel()
	c, net := startOnNetwork(t, slices.Collect(slices.Chunk(cluster.NodeSpecs(nodes), 1))...)
	c.GRPC = c.Servers[1].GRPC
	r := &restartRig{Cluster: c, in: &fixture.Incident{Cluster: c}, net: net}
	r.in.Shell("mortise cluster status --wait 1m", 0)
	for shard := range c.Leaders() {
		r.in.Shell(fmt.Sprintf("mortise shard transfer-leader %d --to %s --yes", shard, leader), 0)
	}
	for i := 0; len(r.held) < 132; i++ {
		client := e2e.Open(t, fmt.Sprint("holder-", i), 10*time.Second, c.Endpoints()...)
		for _, name := range c.NamePerShard(fmt.Sprint("held/", i, "/")) {
			r.held = append(r.held, e2e.Lock(t, client, name, 20*time.Second))
		}
	}
	return r
}

// losePackets lets the last node lose these fractions of the packets that it receives and sends.
func (r *restartRig) losePackets(received, sent float64) (repair func()) {
	last := len(r.net.Regions) - 1
	for _, other := range r.net.Regions[:last] {
		r.net.Set(other, r.net.Regions[last], wan.Link{Loss: received})
		r.net.Set(r.net.Regions[last], other, wan.Link{Loss: sent})
	}
	return func() { r.losePackets(0, 0) }
}

// restartDuringFault asks n1 to stop when a fault has lasted for 20 s. The fault ends when n1 has waited for 30 s, or
// has been stopped for that long. n1 then restarts. The result reports whether n1 has exited during the fault.
func (r *restartRig) restartDuringFault(repair func()) (exited bool) {
	n1 := r.Servers[0]
	time.Sleep(20 * time.Second)
	r.Signal(syscall.SIGTERM, n1)
	select {
	case <-n1.Proc.Done:
		exited = true
		time.Sleep(30 * time.Second)
	case <-time.After(30 * time.Second):
	}
	repair()
	n1.Proc.Wait(r.T, 2*time.Minute)
	r.Restart(n1)
	r.in.Shell("mortise cluster status --wait 2m", 0)
	return exited
}

// TestRestartWhileNodeIsLossy begins a rolling restart when n3 has been losing 30% of its packets for 20 s. The quorum
// of n2 and n3 could not renew the leases, so n1 must keep serving, and no command may say that it can stop.
func TestRestartWhileNodeIsLossy(t *testing.T) {
	r := startRestartRig(t, 3, "n1")
	if r.restartDuringFault(r.losePackets(0.3, 0.3)) {
		t.Error("n1 has exited")
	}

	repair := r.losePackets(0.3, 0.3)
	time.Sleep(20 * time.Second)
	for _, command := range []string{"cluster status --wait 10s", "node drain n1 --yes --wait 10s"} {
		if out, errs, status := cluster.CLI(t, r.ClientEnv(cluster.Admin), strings.Fields(command)...); status == 0 {
			t.Errorf("%s has passed: %s%s", command, errs, out)
		}
	}
	repair()
	r.in.Shell("mortise node drain n1 --yes --wait 2m", 0)
	e2e.ReleaseAll(t, r.held)
}

// TestSlowIncidentRestartDuringFault varies the input of TestRestartWhileNodeIsLossy. Of three nodes, n1 may exit or
// wait, as long as no hold is lost. Five nodes have a quorum without n1 and the faulty node, so n1 must exit.
func TestSlowIncidentRestartDuringFault(t *testing.T) {
	loss := func(received, sent float64) func(*restartRig) func() {
		return func(r *restartRig) func() { return r.losePackets(received, sent) }
	}
	pauses := func(r *restartRig) func() { return stutter(r.T, r.Servers[2], 4*time.Second, 6*time.Second) }
	for name, c := range map[string]struct {
		nodes  int
		leader string
		fault  func(*restartRig) (repair func())
	}{
		"loss-10":       {3, "n1", loss(0.1, 0.1)},
		"loss-15":       {3, "n1", loss(0.15, 0.15)},
		"loss-20":       {3, "n1", loss(0.2, 0.2)},
		"loss-60":       {3, "n1", loss(0.6, 0.6)},
		"loss-received": {3, "n1", loss(0.3, 0)},
		"loss-sent":     {3, "n1", loss(0, 0.3)},
		"other-leader":  {3, "n2", loss(0.3, 0.3)},
		"pauses":        {3, "n1", pauses},
		"five-nodes":    {5, "n1", loss(0.3, 0.3)},
	} {
		t.Run(name, func(t *testing.T) {
			r := startRestartRig(t, c.nodes, c.leader)
			exited := r.restartDuringFault(c.fault(r))
			e2e.Figure(t, "n1 has exited during the fault: %v", exited)
			if c.nodes == 5 && !exited {
				t.Error("n1 has waited")
			}
			e2e.ReleaseAll(t, r.held)
		})
	}
}

// TestHealthyRollingRestart requires the wait for steady links to be short, and the uneven spread of clients that a
// rolling restart leaves to cause no finding.
func TestHealthyRollingRestart(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	const downtime = 5 * time.Second // long enough for every client to move to another gateway
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].ExtraConfig = "limits: {sessions: 40}\n"
	}
	c := cluster.StartNodes(t, specs...)
	in := &fixture.Incident{Cluster: c}
	var held []*mortise.Grant
	for i := range 60 {
		client := e2e.Open(t, fmt.Sprint("holder-", i), 10*time.Second, c.Endpoints()...)
		held = append(held, e2e.Lock(t, client, fmt.Sprint("held/", i), time.Minute))
	}
	in.Shell("mortise cluster status --wait 1m", 0)
	for _, s := range c.Servers {
		start := time.Now()
		c.Signal(syscall.SIGTERM, s)
		s.Proc.Wait(t, time.Minute)
		time.Sleep(downtime)
		c.Restart(s)
		in.Shell("mortise cluster status --wait 1m", 0)
		took := (time.Since(start) - downtime).Round(100 * time.Millisecond)
		e2e.Figure(t, "the waits before and after the restart of %s took %v", s.Name, took)
		if *e2e.Long && took > 10*time.Second {
			t.Errorf("the waits for %s took over 10 s", s.Name)
		}
	}
	var sessions []uint64
	for _, g := range c.Status().Gateways {
		sessions = append(sessions, g.Sessions)
	}
	e2e.Figure(t, "the gateways have %v sessions", sessions)
	in.Kind = diagnosis.ResourceFull
	if found, _ := in.Diagnose(); len(found) > 0 {
		t.Errorf("after the restart: %v", found)
	}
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
