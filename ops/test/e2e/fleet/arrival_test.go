//go:build system

package fleet

import (
	"cmp"
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
)

// sessionsPerCore is the servers' default limit. Tests set it, because they limit a node's CPU only after its start.
const sessionsPerCore = 2000

// arrivals returns clients that start at the same time, each with its own connection and ten locks.
func arrivals(clients int) loadgen.Config {
	cfg := loadgen.FleetConfig()
	cfg.Processes, cfg.Clients, cfg.Locks, cfg.AtOnce = 4, clients, 10*clients, true
	return cfg
}

// TestFleetStartAtOnce requires 10,000 clients that start together to obtain and keep their locks, and to recover
// from an outage. BriefPause may cost no lock. LongPause loses the locks, and the clients must then be served within
// three minutes.
func TestFleetStartAtOnce(t *testing.T) {
	f := startFleetCluster(t, 3)
	f.fill(t, arrivals(10_000))
	t.Run("Idle", func(t *testing.T) {
		f.checkNoLoss(t, f.offer(t, "idle", 0, fleetDuration(5*time.Minute)))
	})
	t.Run("BriefPause", f.checkBriefPause)
	t.Run("LongPause", f.checkLongPause) // last, because it loses the locks
}

// checkBriefPause stops all nodes for a time that the leases must outlast.
func (f *fleetCluster) checkBriefPause(t *testing.T) {
	f.checkStall(t, cmp.Or(*fleetPauseFlag, f.cfg.TTL/4), f.nodes...)
}

// checkLongPause stops all nodes for two TTLs. All clients lose their locks and try all gateways. Their handshakes must
// not keep the cluster overloaded.
func (f *fleetCluster) checkLongPause(t *testing.T) {
	f.Signal(syscall.SIGSTOP, f.nodes...)
	time.Sleep(2 * f.cfg.TTL)
	f.Signal(syscall.SIGCONT, f.nodes...)
	resumed := time.Now()
	cluster.Eventually(t, 3*time.Minute, "the clients to be served again", func() error {
		r, err := f.fleet.Run(t.Context(), "recovering", loadgen.Load{Rate: 100, Duration: 5 * time.Second})
		if err == nil && r.Completed < r.Offered {
			err = fmt.Errorf("%v", r)
		}
		return err
	})
	e2e.Figure(t, "the clients were served %v after a pause of all nodes", time.Since(resumed).Round(time.Second))
}

// TestFleetReconnectAtOnce requires 10,000 clients with a TTL of 30 s to keep their locks when a quarter of them lose
// their gateway.
func TestFleetReconnectAtOnce(t *testing.T) {
	f := startFleetCluster(t, 3)
	gateway := f.StartGateway("g1", cluster.FreeAddr(t))
	cfg := arrivals(10_000)
	cfg.TTL = 30 * time.Second
	f.fill(t, cfg)
	f.checkGatewayRestart(t, gateway, fleetDuration(time.Minute))
}

var _ = sample.Add(TestFleetStall)

// TestFleetStall stops nodes that have as many sessions as docs/operate/sizing.md recommends for their CPU. The clients
// of a stopped node hedge their renewals at other gateways, so the nodes need a reserve for TLS handshakes. No lock may
// be lost. Each case has its own clients, because they stay at those gateways.
func TestFleetStall(t *testing.T) {
	t.Run("OneNode", func(t *testing.T) {
		f := startFullCluster(t)
		victim, _ := f.Busiest()
		before := acceptedConnections(t)
		f.checkStall(t, 2*f.cfg.TTL, victim)
		if opened := acceptedConnections(t) - before; opened < f.cfg.Clients/10 {
			t.Errorf("the stall caused %d handshakes, too few to test the reserve", opened)
		}
	})
	t.Run("AllNodes", func(t *testing.T) {
		f := startFullCluster(t)
		f.checkStall(t, cmp.Or(*fleetPauseFlag, f.cfg.TTL/3), f.nodes...)
	})
}

// startFullCluster starts nodes with TLS and a CPU limit, whose clients almost reach the limit of sessions.
func startFullCluster(t *testing.T) *fleetCluster {
	const nodes = 3
	cores := *fleetNodeCoresFlag
	perNode := int(cores * sessionsPerCore)
	limit := scaled(t, perNode) * 4 / 3 // the clients have one identity, which can use only 80% of it
	f := startFleetClusterWith(cluster.NewSecure(t), nodes, fmt.Sprintf("limits: {sessions: %d}\n", limit))
	f.fill(t, arrivals(nodes*perNode))
	for _, n := range f.nodes {
		n.Proc.LimitCPU(t, cores)
	}
	return f
}

// checkStall stops some nodes for the given time, which must cost no lock.
func (f *fleetCluster) checkStall(t *testing.T, duration time.Duration, nodes ...*cluster.Server) {
	r := f.offerWithFault(t, "stall", 0, fleetDuration(f.cfg.TTL), func() {
		f.Signal(syscall.SIGSTOP, nodes...)
		time.Sleep(duration)
		f.Signal(syscall.SIGCONT, nodes...)
	})
	lost := f.cfg.Locks - r.Held
	percent := 100 * float64(lost) / float64(f.cfg.Locks)
	e2e.Figure(t, "a stall of %v cost %d of %d locks (%.2f%%)", duration, lost, f.cfg.Locks, percent)
	e2e.Figure(t, "%d unplanned elections", f.unplannedLeaderChanges(t))
	if percent >= *fleetLostUnderFlag { // always, unless the flag is set
		f.checkNoLoss(t, r)
	}
	f.checkRecovered(t, 50)
}

var _ = sample.Add(TestFleetNewcomers)

// TestFleetNewcomers starts more clients than three nodes with 0.11 cores each can serve. They have the session limit
// that docs/operate/sizing.md recommends. The newcomers may wait or be rejected, but no client may lose a lock (P11).
func TestFleetNewcomers(t *testing.T) {
	const cores = 0.11
	f := startFleetClusterWith(cluster.New(t), 3, fmt.Sprintf("limits: {sessions: %.0f}\n", cores*sessionsPerCore))
	f.fill(t, arrivals(200))
	for _, n := range f.nodes {
		n.Proc.LimitCPU(t, cores)
	}
	f.checkNoLoss(t, f.offer(t, "limited", 0, f.cfg.TTL))

	cfg := arrivals(scaled(t, 6000))
	cfg.Endpoints, cfg.TTL, cfg.Progress = f.cfg.Endpoints, f.cfg.TTL, f.cfg.Progress
	newcomers, err := loadgen.Start(cfg, loadCommand)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := newcomers.Close(); err != nil {
			t.Error(err)
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), fleetDuration(2*time.Minute))
	defer cancel()
	arrived, err := newcomers.Fill(ctx)
	f.report(t, "newcomers", arrived, err)
	if arrived.Held == cfg.Locks {
		t.Errorf("all %d newcomers were admitted, so the session limit was not reached or not enforced", cfg.Clients)
	}
	if arrived.Lost > 0 {
		f.lostLeasef(t, "the newcomers lost locks after obtaining them: %v", arrived)
	}
	// The servers' counts would include the newcomers' locks, so only the clients are asked.
	if r := f.offer(t, "established", 0, f.cfg.TTL); r.Held != f.cfg.Locks {
		f.lostLeasef(t, "the established clients must hold %d locks: %v", f.cfg.Locks, r)
	}
}
