//go:build system

package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
)

var _ = sample.Add(TestFleetThreeNodes)

// TestFleetThreeNodes runs the workload of loadgen.Fleet on default settings. The long-lived locks are acquired
// once for all subtests. Idle and ClientKilled allow no unplanned leader change, and the locks of the killed client
// must be free within its TTL and 2 s. AllPaused stops all nodes for two TTLs, which loses the locks. Every shard must
// then serve within a minute, and no orphaned hold may remain.
func TestFleetThreeNodes(t *testing.T) {
	f := startFleetCluster(t, 3)
	f.fill(t, loadgen.FleetConfig())
	rate := scaled(t, loadgen.FleetRate)

	t.Run("Idle", func(t *testing.T) {
		f.checkNoLoss(t, f.offer(t, "idle", 0, min(fleetDuration(30*time.Second), 30*time.Second)))
		f.checkStableLeaders(t)
	})
	t.Run("ClientKilled", func(t *testing.T) {
		r := f.offerWithFault(t, "client-killed", rate, fleetDuration(10*time.Minute), func() { f.killClient(t) })
		f.checkNoLoss(t, r)
		f.checkStableLeaders(t)
	})
	t.Run("AllPaused", func(t *testing.T) { // last, because it loses the locks
		names := slices.Collect(maps.Values(f.NamePerShard("probe/")))
		r := f.offerWithFault(t, "all-paused", rate, min(fleetDuration(20*time.Second), 20*time.Second), func() {
			f.Signal(syscall.SIGSTOP, f.nodes...)
			time.Sleep(2 * f.cfg.TTL)
			f.Signal(syscall.SIGCONT, f.nodes...)
			took := lockAll(t, e2e.Open(t, "probe", f.cfg.TTL, f.Endpoints()...), names, time.Minute)
			e2e.Figure(t, "every shard served %v after the pause", took)
			time.Sleep(time.Minute - took - f.cfg.TTL) // the cluster must recover under load
		})
		// A hold that its client considers lost is renewed with the others in its shard, unless the client ends it.
		f.waitHolds(t, r.Held)
		f.checkRecovered(t, rate/2)
	})
}

// killClient kills a process that holds as many locks as a client of the fleet.
func (f *fleetCluster) killClient(t *testing.T) {
	names := make([]string, f.cfg.Locks/f.cfg.Clients)
	for i := range names {
		names[i] = fmt.Sprint("victim/", i)
	}
	successor := e2e.Open(t, "successor", f.cfg.TTL, f.Endpoints()...)
	victim, _ := e2e.StartHolder(t, e2e.HolderSpec{
		Endpoints: f.Endpoints(), Owner: "victim", TTL: f.cfg.TTL, Names: names,
	})
	// The successor queues for all locks before the kill, so that the measured time excludes delays from
	// admission control.
	var queued atomic.Int64
	killed := make(chan time.Time, 1)
	lockAll(t, successor, names, 3*time.Minute, mortise.WithOnQueued(func(mortise.Queued) {
		if queued.Add(1) == int64(len(names)) {
			killed <- time.Now()
			victim.Kill()
		}
	}))
	if len(killed) == 0 {
		t.Fatal("the successor did not queue for all locks")
	}
	took := time.Since(<-killed).Round(time.Millisecond)
	e2e.Figure(t, "%d locks of a killed client had a new holder after %v", len(names), took)
	if limit := f.cfg.TTL + 2*time.Second; took > limit {
		t.Errorf("the killed client's locks were freed after %v, want at most %v", took, limit)
	}
	f.allowedExpiries += len(f.Status().Map.Shards) - 1 // one registration per lock shard
}

// lockAll returns the time that c takes to acquire all names concurrently, and then closes c.
func lockAll(
	t *testing.T, c *mortise.Client, names []string, timeout time.Duration, opts ...mortise.AcquireOption,
) time.Duration {
	t.Helper()
	start := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	errs := make([]error, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() { _, errs[i] = c.Lock(ctx, name, opts...) })
	}
	wg.Wait()
	took := time.Since(start).Round(time.Millisecond)
	_ = c.Close(ctx) // on failure the session expires instead
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > 0 {
		t.Errorf("%d of %d locks were not granted within %v: %v", len(errs), len(names), timeout, errs[0])
	}
	return took
}

var _ = sample.Add(TestFleetFiveNodes)

// TestFleetFiveNodes injects faults during which no lock may be lost. The long-lived locks are acquired once
// for all subtests.
func TestFleetFiveNodes(t *testing.T) {
	f := startFleetCluster(t, 5)
	f.fill(t, loadgen.FleetConfig())
	rate, duration := scaled(t, loadgen.FleetRate), fleetDuration(2*time.Minute)

	t.Run("NodeRestart", func(t *testing.T) {
		f.checkNodeRestart(t, rate, duration)
	})
	t.Run("Split", func(t *testing.T) {
		f.checkNoLoss(t, f.offerWithFault(t, "split", rate, duration, func() {
			e2e.Admin{T: t, Endpoints: f.Endpoints()}.Do("shard split 1 --yes --wait=10m", "")
		}))
	})
}

// checkNodeRestart kills the node that leads the most shards, and restarts it after two TTLs, which must cost no lock.
func (f *fleetCluster) checkNodeRestart(t *testing.T, rate int, duration time.Duration) {
	f.checkNoLoss(t, f.offerWithFault(t, "node-restart", rate, duration, func() {
		victim, _ := f.Busiest()
		f.checkExpiries(t) // check now, because the restart resets the victim's expiry counter
		f.Kill(victim)
		time.Sleep(2 * f.cfg.TTL)
		f.Restart(victim)
		f.WaitCaughtUp(5 * time.Minute)
	}))
}

// TestFleetHTTP runs the fleet's clients over HTTP, with 1,667 locks each, through the restart of one of three nodes.
func TestFleetHTTP(t *testing.T) {
	f := startFleetCluster(t, 3)
	cfg := loadgen.FleetConfig()
	cfg.HTTP, cfg.Locks = true, 1667*cfg.Clients
	cfg.Processes = 6 // with more locks, a process can pause for most of a lease to collect garbage
	f.fill(t, cfg)
	f.checkNodeRestart(t, scaled(t, *fleetHTTPRateFlag), fleetDuration(5*time.Minute))
}

var _ = sample.Add(TestFleetOverload)

// TestFleetOverload offers three times the sustainable rate while 60,000 locks are held. The sustainable rate is the
// highest at which rejections and pairs that miss a deadline of 2 s stay below 1%. Memory must level off, no leader may
// change unplanned, and the queues must drain afterwards.
func TestFleetOverload(t *testing.T) {
	f := startFleetCluster(t, 3)
	cfg := loadgen.FleetConfig()
	// With a short timeout and a high MaxPending, the excess load reaches the SDKs. MaxPending shrinks with the
	// machine, because load processes with more runnable goroutines stall for seconds. They then send fewer requests,
	// and miss their renewals whatever the servers do.
	cfg.Locks, cfg.Timeout, cfg.MaxPending = 60_000, 2*time.Second, scaled(t, 1<<17)
	f.fill(t, cfg)
	sustainable := *fleetSustainableFlag
	if sustainable == 0 {
		sustainable = loadgen.SustainableRate(1000, func(rate int) bool {
			r := f.offer(t, fmt.Sprint("probe-", rate), rate, 8*time.Second)
			f.checkNoLoss(t, r)
			return r.Sustained()
		})
	}
	if sustainable == 0 {
		t.Fatal("the cluster sustains no load")
	}

	start, duration := time.Now(), fleetDuration(2*time.Minute)
	r := f.offer(t, "overload", 3*sustainable, duration)
	e2e.Figure(t, "%d pairs/s are sustainable; %.0f completed at three times that rate", sustainable, r.PerSecond)
	if r.Sustained() {
		t.Errorf("the load did not overload the cluster: %v", r)
	}
	margin := 32 << 20 // the heap grows between collections
	if testing.Short() {
		// The log store's memtables start small and double up to 16 MiB. A short run may not have reached that size.
		margin += 32 << 20
	}
	for _, n := range f.nodes {
		early, late := f.usage.peakRSS(n, start.Add(duration*2/3)), f.usage.peakRSS(n, start.Add(duration))
		if late > early+early/10+margin {
			t.Errorf("%s: peak RSS grew from %d to %d MiB in the last third", n.Name, early>>20, late>>20)
		}
	}
	f.checkNoLoss(t, r)
	f.checkStableLeaders(t)
	cluster.Eventually(t, 30*time.Second, "the gateways' queues to drain", func() error {
		if f.sum(t, "mortise_gateway_outstanding_requests") > 0 {
			return errors.New("requests are outstanding")
		}
		return nil
	})
	f.checkRecovered(t, sustainable/2)
}

// TestFleetManySessions holds ten locks in each of 10,000 sessions on 256 shards. A quarter of the sessions use a
// standalone gateway, which is killed and restarted.
func TestFleetManySessions(t *testing.T) {
	f := startFleetCluster(t, 3, "--shards", fmt.Sprint(scaled(t, 256)))
	gateway := f.StartGateway("g1", cluster.FreeAddr(t))
	cfg := loadgen.FleetConfig()
	cfg.Processes = 4 // their heaps are small, and fewer processes need fewer wakeups
	cfg.Clients, cfg.Sessions, cfg.Locks = *fleetConnectionsFlag, 10_000 / *fleetConnectionsFlag, 100_000
	f.fill(t, cfg)
	f.checkGatewayRestart(t, gateway, fleetDuration(5*time.Minute))
}

// checkGatewayRestart kills and restarts a standalone gateway, which must cost no lock.
func (f *fleetCluster) checkGatewayRestart(t *testing.T, gateway *cluster.Server, duration time.Duration) {
	f.checkNoLoss(t, f.offerWithFault(t, "gateway-restart", 0, duration, func() {
		streams := cluster.Metric(t, gateway.HTTP, "mortise_gateway_streams")
		if streams == 0 {
			t.Error("no session uses the gateway")
		}
		e2e.Figure(t, "killing a gateway with %.0f sessions; %d lock shards", streams, len(f.Status().Map.Shards)-1)
		f.Kill(gateway)
		f.Restart(gateway)
	}))
}
