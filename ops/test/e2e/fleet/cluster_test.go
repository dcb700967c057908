//go:build system

package fleet

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/machine"
)

var (
	fleetDurationFlag    = flag.Duration("duration", 0, "length of each fleet scenario's load; 0: its full length")
	fleetScaleFlag       = flag.Float64("scale", 0, "fraction of each fleet scenario's full size; 0: by the cores")
	fleetFullFlag        = flag.Bool("full", false, "run the fleet scenarios at their full size, unless -scale is set")
	fleetProfilesFlag    = flag.String("profiles", "", "directory for profiles and node logs of the fleet scenarios")
	fleetLoadCPUsFlag    = flag.String("load-cpus", "", "CPUs of the fleet's clients, such as 2-3; empty: the test's")
	fleetLocksFlag       = flag.Int("locks", 0, "long-lived locks of the fleet scenarios; 0: their full number")
	fleetHTTPRateFlag    = flag.Int("http-rate", 1000, "pairs/s of TestFleetHTTP")
	fleetTTLFlag         = flag.Duration("ttl", 0, "session TTL of the fleet scenarios; 0: their own")
	fleetConnectionsFlag = flag.Int("connections", 1250, "clients of TestFleetManySessions; a divisor of 10,000")
	fleetSustainableFlag = flag.Int("sustainable", 0, "pairs/s that TestFleetOverload triples; 0: search for the rate")
	fleetNodeCoresFlag   = flag.Float64("node-cores", 0.25, "CPU limit of each node in TestFleetStall")
	fleetPauseFlag       = flag.Duration("pause", 0, "length of a brief pause of all nodes; 0: that of the scenario")
	fleetLeaderFlag      = flag.Int("leader-clients", 6000, "clients of TestFleetOnlyLeaderFails")
	fleetLostUnderFlag   = flag.Float64("lost-under", 0, "a stall passes if it costs under this percentage of locks")
)

// With -short, these limits apply to the length of a scenario's load, and to its long-lived locks at full size.
const (
	shortDuration = 40 * time.Second
	shortLocks    = 400_000
)

func fleetDuration(full time.Duration) time.Duration {
	if testing.Short() {
		full = min(full, shortDuration)
	}
	return cmp.Or(*fleetDurationFlag, full)
}

// fullSizeCores returns the number of cores from which the scenario of t runs at its full size.
func fullSizeCores(t *testing.T) float64 {
	switch scenario, _, _ := strings.Cut(t.Name(), "/"); scenario {
	case "TestFleetStall": // its nodes have a CPU limit, which a smaller load would not approach
		return 2
	case "TestFleetSaturated", "TestFleetSpreading": // likewise, they must exceed the machine or a node
		return 2
	case "TestFleetOnlyLeaderFails":
		if testing.Short() && strings.HasSuffix(t.Name(), "/LosesPackets") {
			return 4 // P12 assumes three cores for the servers alone, and this fault also fills two slow cores
		}
		return 2
	case "TestFleetPacked":
		return 2
	case "TestFleetManySessions":
		return 6
	default:
		return 8
	}
}

// fleetScale returns the fraction of its full size at which the scenario of t runs. It counts the cores by GOMAXPROCS,
// which respects the CPU limit of a container.
func fleetScale(t *testing.T) float64 {
	switch {
	case *fleetScaleFlag > 0:
		return *fleetScaleFlag
	case *fleetFullFlag:
		return 1
	default:
		return min(1, float64(runtime.GOMAXPROCS(0))/fullSizeCores(t))
	}
}

// scaled converts a count or rate from the full size of a scenario to the size of this run.
func scaled(t *testing.T, n int) int { return max(1, int(math.Round(float64(n)*fleetScale(t)))) }

// fleetCluster is a cluster under the load of a loadgen.Fleet.
type fleetCluster struct {
	*cluster.Cluster
	nodes    []*cluster.Server // the servers other than standalone gateways
	profiles string            // directory; empty if profiling is off
	cfg      loadgen.Config
	fleet    *loadgen.Fleet
	usage    *usageMonitor

	initialElections   int
	initialConnections int // acceptedConnections before the clients started
	allowedExpiries    int // registrations of clients that the test killed

	lostInAllPhases int
	intactAt        time.Time // when checkNoLoss last found no loss
	lost            bool      // a loss was reported, so intactAt is final
}

// startFleetCluster starts nodes with default settings.
func startFleetCluster(t *testing.T, nodes int, initArgs ...string) *fleetCluster {
	return startFleetClusterWith(cluster.New(t), nodes, "", initArgs...)
}

// startFleetClusterWith starts nodes in an empty cluster, and adds the YAML in config to the settings of each.
func startFleetClusterWith(c *cluster.Cluster, nodes int, config string, initArgs ...string) *fleetCluster {
	specs := cluster.NodeSpecs(nodes)
	for i := range specs {
		specs[i].ExtraConfig = "pprof_listen: " + cluster.FreeAddr(c.T) + "\n" + config
	}
	return startFleetNodes(c, specs, initArgs...)
}

// startFleetNodes starts the given nodes in an empty cluster.
func startFleetNodes(c *cluster.Cluster, specs []cluster.NodeSpec, initArgs ...string) *fleetCluster {
	t := c.T
	machine.Watch(t)
	f := &fleetCluster{Cluster: c}
	f.StartTimeout = 3 * time.Minute // a restarted node loads two million locks on a saturated machine
	if *fleetProfilesFlag != "" {
		f.profiles = filepath.Join(*fleetProfilesFlag, t.Name())
		if err := os.MkdirAll(f.profiles, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	f.nodes = f.AddNodes(specs...)
	f.Launch(f.nodes...)
	for _, s := range f.nodes {
		t.Logf("%s: gRPC %s, %s, http://%s/debug/pprof/, log %s",
			s.Name, s.GRPC, f.URL(s.HTTP, "/metrics"), s.PprofListen, s.Proc.Log)
		if f.profiles != "" && s.PprofListen != "" {
			collectProfiles(t, s, s.PprofListen, f.profiles)
		}
	}
	f.Init(initArgs...)
	f.WaitReady(f.nodes...)
	f.initialElections = f.unplannedLeaderChanges(t)
	return f
}

// fill starts the clients, reduced by fleetScale, and acquires their long-lived locks.
func (f *fleetCluster) fill(t *testing.T, cfg loadgen.Config) {
	cfg.Clients = max(cfg.Processes, scaled(t, cfg.Clients))
	if testing.Short() {
		cfg.Locks = min(cfg.Locks, shortLocks)
	}
	cfg.Locks = scaled(t, cmp.Or(*fleetLocksFlag, cfg.Locks))
	if cfg.AtOnce { // all sessions acquire the same number
		sessions := cfg.Clients * cfg.Sessions
		cfg.Locks = max(cfg.Locks/sessions, 1) * sessions
	}
	cfg.Endpoints, cfg.Progress, cfg.ProfileDir = f.Endpoints(), os.Stdout, f.profiles
	if cfg.HTTP {
		cfg.Endpoints = nil
		for _, s := range f.Servers {
			cfg.Endpoints = append(cfg.Endpoints, s.HTTP)
		}
	}
	cfg.TTL = cmp.Or(*fleetTTLFlag, cfg.TTL)
	cfg.TLSFiles = f.ClientFiles(cluster.Admin)
	e2e.Figure(t, "size: %.0f%% of full on %d cores; %d clients, %d sessions, %d locks",
		100*fleetScale(t), runtime.GOMAXPROCS(0), cfg.Clients, cfg.Clients*cfg.Sessions, cfg.Locks)
	f.initialConnections = acceptedConnections(t)
	var commands []*exec.Cmd
	fleet, err := loadgen.Start(cfg, func() *exec.Cmd {
		cmd := loadCommand()
		commands = append(commands, cmd)
		return cmd
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := fleet.Close(); err != nil {
			t.Error(err)
		}
	})
	f.cfg, f.fleet, f.usage = cfg, fleet, monitorUsage(t, f.Servers, commands)
	r, err := fleet.Fill(t.Context())
	f.report(t, "fill", r, err)
	f.checkNoLoss(t, r)
}

// loadCommand returns the command of a load process.
func loadCommand() *exec.Cmd {
	args := []string{cluster.Binary, "bench", "load-process"}
	if *fleetLoadCPUsFlag != "" {
		args = append([]string{"taskset", "--cpu-list", *fleetLoadCPUsFlag}, args...)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = os.Stderr
	return cmd
}

// offer starts strict acquire+release pairs at the given rate per second, for the given duration.
func (f *fleetCluster) offer(t *testing.T, name string, rate int, duration time.Duration) loadgen.Result {
	t.Helper()
	return f.run(t, name, loadgen.Load{Rate: rate, Duration: duration})
}

func (f *fleetCluster) run(t *testing.T, name string, load loadgen.Load) loadgen.Result {
	t.Helper()
	r, err := f.fleet.Run(t.Context(), name, load)
	f.report(t, name, r, err)
	return r
}

// offerWithFault offers load continuously: for half of the duration, then while fault() runs, then for the
// other half. The second half lasts at least one TTL, so that every lease that the fault interrupted has time
// to run out.
func (f *fleetCluster) offerWithFault(
	t *testing.T, name string, rate int, duration time.Duration, fault func(),
) (r loadgen.Result) {
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		var err error
		r, err = f.fleet.Run(ctx, name, loadgen.Load{Rate: rate, Duration: 1000 * time.Hour})
		done <- err
	}()
	defer func() { // deferred, so that the load stops even if fault() calls t.Fatal
		stop()
		err := <-done
		f.report(t, name, r, err)
	}()
	time.Sleep(duration / 2)
	f.reportConnections(t, "before "+name)
	t.Logf("injecting the fault: %s", name)
	fault()
	time.Sleep(max(duration/2, f.cfg.TTL))
	return
}

func (f *fleetCluster) report(t *testing.T, name string, r loadgen.Result, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	f.lostInAllPhases += r.Lost
	e2e.Figure(t, "%s, %.0f s: %v", name, r.Seconds, r)
	f.reportConnections(t, "after "+name)
	if r.FirstError != "" {
		t.Logf("first error: %s", r.FirstError)
	}
	if r.Offered > 0 && r.Completed == 0 {
		t.Errorf("%s: none of %d operations completed", name, r.Offered)
	}
}

// reportConnections prints the connections that were opened since the clients started, and the servers' descriptors,
// nearly all of which are open connections. It reads /proc, because an overloaded server may not serve its metrics.
func (f *fleetCluster) reportConnections(t *testing.T, when string) {
	t.Helper()
	descriptors := 0
	for _, s := range f.Servers {
		entries, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.PID())) // a killed server has none
		descriptors += len(entries)
	}
	e2e.Figure(t, "%s: %d connections opened so far; the servers have %d descriptors open",
		when, acceptedConnections(t)-f.initialConnections, descriptors)
}

// checkNoLoss requires the clients and the servers to agree that exactly the long-lived locks are held.
func (f *fleetCluster) checkNoLoss(t *testing.T, r loadgen.Result) {
	t.Helper()
	if r.Lost > 0 || r.Held != f.cfg.Locks {
		f.lostLeasef(t, "the clients hold %d of %d locks, and lost %d: %d by their deadline and %d by expiry",
			r.Held, f.cfg.Locks, r.Lost, r.LostByDeadline, r.LostByExpiry)
		t.Logf("the servers count %d expiries and %d unplanned leader changes",
			f.sum(t, "mortise_node_expired_total"), f.unplannedLeaderChanges(t))
		if f.cfg.MaxSuspend > 0 {
			return // r.Held omits the suspended locks, which the servers count
		}
	}
	f.waitHolds(t, r.Held)
	f.checkExpiries(t)
	if !f.lost && r.Held == f.cfg.Locks {
		f.intactAt = time.Now()
	}
}

// lostLeasef reports a loss since the last check that found none. Lost locks stay lost, so the later checks of the same
// fleet report the loss again, and must count the same starvation.
func (f *fleetCluster) lostLeasef(t *testing.T, format string, args ...any) {
	t.Helper()
	f.lost = true
	machine.LostLeaseBetweenf(t, f.intactAt, time.Now(), format, args...)
}

func (f *fleetCluster) waitHolds(t *testing.T, want int) {
	t.Helper()
	f.WaitHoldsKeptSince(t, want, f.intactAt)
}

func (f *fleetCluster) checkExpiries(t *testing.T) {
	t.Helper()
	if n := f.sum(t, "mortise_node_expired_total"); n > f.allowedExpiries {
		f.lostLeasef(t, "%d registrations expired, want at most %d", n, f.allowedExpiries)
	}
}

func (f *fleetCluster) checkStableLeaders(t *testing.T) {
	t.Helper()
	if n := f.unplannedLeaderChanges(t); n != 0 {
		t.Errorf("%d unplanned leader changes since the cluster started", n)
	}
}

// checkRecovered requires the cluster to serve a moderate load in full.
func (f *fleetCluster) checkRecovered(t *testing.T, rate int) {
	t.Helper()
	if r := f.offer(t, "recovered", rate, 5*time.Second); r.Completed != r.Offered {
		t.Errorf("the cluster has not recovered: %v", r)
	} else if r.Lost > 0 {
		f.lostLeasef(t, "locks were lost after the recovery: %v", r)
	}
}

// unplannedLeaderChanges counts the unplanned elections since startup. It adds disk stalls, which overload
// can provoke and which make a node transfer its leaderships.
func (f *fleetCluster) unplannedLeaderChanges(t *testing.T) int {
	time.Sleep(1500 * time.Millisecond) // nodes refresh their metrics once per second
	elections := f.sum(t, "mortise_node_unplanned_elections_total")
	return elections + f.sum(t, "mortise_node_disk_stalls_total") - f.initialElections
}

// sum adds up a metric over the nodes.
func (f *fleetCluster) sum(t *testing.T, name string) (total int) {
	t.Helper()
	for _, n := range f.nodes {
		total += int(f.Metric(t, n.HTTP, name))
	}
	return total
}
