//go:build system

package fleet

import (
	"fmt"
	"maps"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/ops/test/wan"
	"github.com/mortise-lock/mortise/placement/load"
)

// fewClients returns clients that share the load of many callers, and hold enough locks to renew at every shard.
func fewClients(clients int) loadgen.Config {
	cfg := loadgen.FleetConfig()
	cfg.Processes, cfg.Clients, cfg.Locks = 1, clients, 10*clients
	return cfg
}

// lockLeaders returns the name of each lock shard's leader.
func (f *fleetCluster) lockLeaders() map[uint32]string {
	names := make(map[uint32]string)
	for shard, s := range f.Leaders() {
		if shard != 0 {
			names[shard] = s.Name
		}
	}
	return names
}

func (f *fleetCluster) leadingNodes() []string {
	return slices.Compact(slices.Sorted(maps.Values(f.lockLeaders())))
}

// explainLeaders returns the balancer's explanation, which includes the utilization of the leading nodes.
func (f *fleetCluster) explainLeaders(t *testing.T) string {
	out, errs, _ := cluster.CLI(t, f.ClientEnv(cluster.Admin), "shard", "balance", "plan")
	return out + errs
}

var _ = sample.Add(TestFleetPacked)

// TestFleetPacked requires one node to lead all lock shards under a load that it can lead, also after a rolling
// restart.
func TestFleetPacked(t *testing.T) {
	const rate = 2000
	f := startFleetCluster(t, 3)
	f.fill(t, fewClients(24))
	packed := func() error {
		if leading := f.leadingNodes(); len(leading) != 1 {
			return fmt.Errorf("nodes %v lead, want only one:\n%s", leading, f.explainLeaders(t))
		}
		return nil
	}

	// The balancer acts only after the nodes' probation.
	f.checkNoLoss(t, f.offer(t, "steady", rate, max(fleetDuration(10*time.Minute), load.MinProbation+15*time.Second)))
	if err := packed(); err != nil {
		t.Fatal(err)
	}
	e2e.Figure(t, "%s", f.explainLeaders(t))
	f.checkNoLoss(t, f.offerWithFault(t, "rolling-restart", rate, f.cfg.TTL, func() {
		for _, n := range f.nodes {
			f.Signal(syscall.SIGTERM, n)
			f.WaitExited(n)
			f.Restart(n)
			e2e.Admin{T: t, Endpoints: f.Endpoints()}.Do("cluster status --wait=2m", "")
		}
		restarted := time.Now()
		cluster.Eventually(t, 3*load.MinProbation, "the leaders to gather", packed)
		e2e.Figure(t, "one node led everything %v after the restart", time.Since(restarted).Round(time.Second))
	}))
}

var _ = sample.Add(TestFleetSpreading)

// TestFleetSpreading saturates the only leading node, whose CPU is limited like that of all nodes. The leaders must
// spread within two minutes, and then stay.
func TestFleetSpreading(t *testing.T) {
	const cores = 0.15
	f := startFleetCluster(t, 3)
	f.fill(t, fewClients(12))
	for _, n := range f.nodes {
		n.Proc.LimitCPU(t, cores)
	}
	saturate := func(name string, d time.Duration) {
		f.checkNoLoss(t, f.run(t, name, loadgen.Load{Workers: 384, Names: 1000, Duration: d}))
		e2e.Figure(t, "%s", f.explainLeaders(t))
	}

	saturate("packed", 30*time.Second)
	saturate("spreading", 80*time.Second)
	spread := f.lockLeaders()
	if len(f.leadingNodes()) == 1 {
		t.Errorf("the leaders are still %v", spread)
	}
	changes := f.sum(t, "mortise_node_leader_changes_total")
	saturate("spread", fleetDuration(5*time.Minute))
	if n := f.sum(t, "mortise_node_leader_changes_total") - changes; n > 0 {
		t.Errorf("%d further changes of leaders under the same load, from %v to %v", n, spread, f.lockLeaders())
	}
}

var _ = sample.Add(TestFleetOnlyLeaderFails)

// TestFleetOnlyLeaderFails requires that no fault of the node that leads all shards costs a lock. A third of the
// clients also use that node's gateway.
func TestFleetOnlyLeaderFails(t *testing.T) {
	run := func(t *testing.T, f *fleetCluster, fault func(victim *cluster.Server)) {
		cfg := arrivals(*fleetLeaderFlag)
		cfg.AtOnce, cfg.InFlight = false, 64 // TestFleetStartAtOnce has the burst, which can saturate the clients
		f.fill(t, cfg)
		f.checkNoLoss(t, f.offerWithFault(t, "only-leader", 0, f.cfg.TTL, func() {
			victim, shards := f.Busiest()
			e2e.Figure(t, "%s leads the lock shards %v of %d", victim.Name, shards, len(f.lockLeaders()))
			fault(victim)
		}))
	}
	t.Run("Killed", func(t *testing.T) {
		f := startFleetCluster(t, 3)
		run(t, f, func(victim *cluster.Server) {
			f.Kill(victim)
			time.Sleep(3 * f.cfg.TTL / 2)
			f.Restart(victim)
		})
	})
	t.Run("Paused", func(t *testing.T) {
		f := startFleetCluster(t, 3)
		run(t, f, func(victim *cluster.Server) {
			f.Signal(syscall.SIGSTOP, victim)
			time.Sleep(3 * f.cfg.TTL / 2)
			f.Signal(syscall.SIGCONT, victim)
		})
	})
	t.Run("LosesPackets", func(t *testing.T) {
		f, net := startFleetOnNetwork(t, 3)
		run(t, f, func(victim *cluster.Server) {
			lossy := net.Regions[slices.Index(f.nodes, victim)]
			set := func(l wan.Link) {
				for _, other := range net.Regions {
					if other != lossy {
						net.Set(lossy, other, l)
						net.Set(other, lossy, l)
					}
				}
			}
			set(wan.Link{Loss: 0.3})
			time.Sleep(2 * f.cfg.TTL)
			set(wan.Link{})
		})
	})
}

// startFleetOnNetwork starts each node in a network namespace of its own. The clients reach all nodes directly.
func startFleetOnNetwork(t *testing.T, nodes int) (*fleetCluster, *wan.Network) {
	netns.SkipUnlessRoot(t)
	net := e2e.Must(wan.New(slices.Repeat([]int{1}, nodes)...))(t)
	t.Cleanup(func() { net.Close() })
	specs := cluster.NodeSpecs(nodes)
	for i, r := range net.Regions {
		specs[i].IP, specs[i].Namespace = r.Addrs[0], r.Namespace
	}
	return startFleetNodes(cluster.New(t), specs), net
}
