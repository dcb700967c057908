//go:build system

package conformance

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/sqltest"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

var (
	featureList   = flag.String("features", "", "the rows of TestFeatures, separated by commas, or all")
	interfaceList = flag.String("interfaces", "all", "the columns of TestFeatures, separated by commas")
	featureSeed   = flag.Uint64("feature-seed", 1, "the seed of the names and sizes in TestFeatures")
	featureScale  = flag.Int("feature-scale", 1, "a factor for the sizes in TestFeatures")
	publish       = flag.Bool("publish", false, "make TestFeatures publish its saved results, and measure nothing")
)

const (
	// sizeFactor is the ratio of the two sizes, and maxGrowth the most by which the larger may raise a cost.
	sizeFactor, maxGrowth = 10, 12
	// maxTripFactor is the most by which an interface may exceed its limit in round trips.
	maxTripFactor = 2
	// sampleAge is the greatest age of a node's counters.
	sampleAge = 1050 * time.Millisecond
)

// TestFeatures measures every feature through every interface that has it. It fails only if a call does.
func TestFeatures(t *testing.T) {
	if *featureList == "" {
		t.Skip("this benchmark runs with `make bench-features`")
	}
	version, _, _ := cluster.CLI(t, nil, "--version")
	results := loadFigures(t, strings.TrimSpace(version))
	if *publish {
		results.publish(t)
		return
	}
	var all []string
	for _, f := range features {
		all = append(all, f.name)
	}
	rows, columns := choose(t, "-features", *featureList, all), choose(t, "-interfaces", *interfaceList, interfaces)
	b := startBench(t, columns)
	for i, f := range features {
		if slices.Contains(rows, f.name) {
			t.Run(f.name, func(t *testing.T) { b.measure(t, f, uint64(i), columns, results) })
		}
	}
	fmt.Print("\n", results.table(), "\n")
}

func choose(t *testing.T, flag, list string, all []string) []string {
	if list == "all" {
		return all
	}
	chosen := strings.Split(list, ",")
	for _, name := range chosen {
		if !slices.Contains(all, name) {
			t.Fatalf("%s: unknown name %q; use all, or some of %s", flag, name, strings.Join(all, ","))
		}
	}
	return chosen
}

// bench is a cluster of three nodes, whose clients use the gateway of the first.
type bench struct {
	*testbed
	drivers  map[string]*contractDriver // by interface
	postgres sqltest.Postgres
	scrapeMB float64 // what the servers allocate for one reading of their metrics
}

func startBench(t *testing.T, columns []string) *bench {
	b := &bench{drivers: map[string]*contractDriver{}}
	t.Cleanup(b.postgres.Stop)
	// The fence needs the database drivers, which the stage lacks.
	libraries, _ := filepath.Glob(filepath.Join(repository, pythonTools) + "/../lib/python*/site-packages")
	for _, l := range languages {
		if !slices.Contains(columns, l.name) {
			continue
		}
		if !l.grpc {
			install(t, l)
		}
		path, _ := filepath.Abs(cmp.Or(libraries...))
		b.drivers[l.name] = startContractDriver(t, l, append([]string{"env", "PYTHONPATH=" + path},
			contractDrivers[l.name]...))
	}
	for name, serve := range localDrivers {
		b.drivers[name] = startLocalDriver(t, name, serve)
	}

	c := cluster.Start(t, 3)
	// A split or a move would add its commands and its pause to one figure.
	pauseBalancer := []string{"shard", "balance", "pause", "--reason", "benchmark", "--yes"}
	_, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin), pauseBalancer...)
	if status != 0 {
		t.Fatal(errs)
	}
	rival, err := mortise.Open(t.Context(), mortise.Config{Endpoints: []string{c.GRPC}, SessionTTL: longTTL})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { rival.Close(context.Background()) })
	b.testbed = &testbed{
		store: strictStore, cluster: c, node: c.Servers[0], locks: lockv1.NewLockServiceClient(c.Dial(c.GRPC)),
		rival: rival,
	}
	b.scrapeMB = math.Inf(1)
	for range 5 {
		before := b.allocatedMB(c.Servers...)
		b.scrapeMB = min(b.scrapeMB, b.allocatedMB(c.Servers...)-before)
	}
	return b
}

func (b *bench) allocatedMB(servers ...*cluster.Server) (sum float64) {
	for _, s := range servers {
		sum += cluster.Metric(b.cluster.T, s.HTTP, "go_memstats_alloc_bytes_total") / 1e6
	}
	return sum
}

// measure fills one row. The fixture of the smaller size ends before that of the larger begins.
func (b *bench) measure(t *testing.T, f feature, stream uint64, columns []string, results *figures) {
	rng := rand.New(rand.NewPCG(*featureSeed, stream))
	stretch := float64(*featureScale) * (1 + rng.Float64()/4)
	bySize := map[int][]*cell{}
	for _, name := range columns {
		if f.has(name) {
			size := f.size
			if name == commandLine {
				size = cmp.Or(f.cliSize, size)
			}
			c := &cell{Feature: f.name, Interface: name, N: int(float64(size) * stretch)}
			bySize[c.N] = append(bySize[c.N], c)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(bySize)) {
		for _, factor := range []int{1, sizeFactor} {
			if f.servers {
				t.Run(fmt.Sprint(n*factor), func(t *testing.T) { measureReturn(t, f, rng, bySize[n][0], factor) })
				continue
			}
			b.runPass(t, pass{rng: rng, n: n * factor}, nil, func(owner *pass) {
				s := series{b, t, f, pass{rng: rng, n: owner.n}}
				if f.prepare != nil {
					s.template.fixture = f.prepare(owner)
				}
				if factor == 1 {
					s.measureSmall(bySize[n])
				} else {
					s.measureLarge(bySize[n])
				}
			})
		}
		if t.Failed() {
			return
		}
		results.save(t, bySize[n])
	}
}

// measureReturn measures a feature of the servers at one size, after the same node has returned to no locks. It starts
// its own cluster, because a node also replays the log of earlier passes.
func measureReturn(t *testing.T, f feature, rng *rand.Rand, c *cell, factor int) {
	b, n := startBench(t, nil), c.N*factor
	for range 2 { // the first restart may wait for elections
		empty := b.runPass(t, pass{}, nil, restartNode).Millis
		c.EmptyMillis = min(cmp.Or(c.EmptyMillis, empty), empty)
	}
	b.runPass(t, pass{rng: rng, n: n}, nil, func(p *pass) {
		if f.prepare != nil {
			p.fixture = f.prepare(p)
		}
		f.run(p)
		if factor == 1 {
			c.Small = p.cost
			return
		}
		time.Sleep(sampleAge)
		applied := cluster.Metric(t, b.lastNode().HTTP, "mortise_node_applied_commands_total")
		c.Large, c.Commands = p.cost, applied/float64(n)
	})
}

func (b *bench) lastNode() *cluster.Server { return b.cluster.Servers[len(b.cluster.Servers)-1] }

func (f feature) has(name string) bool {
	if f.servers {
		return name == commandLine
	}
	return contractDrivers[name] != nil || slices.Contains(f.through, name)
}

// tripLimit returns the limit of a cell in round trips.
func (f feature) tripLimit(c *cell) float64 {
	trips := f.limit.trips
	if f.limit.per > 0 {
		trips *= math.Ceil(float64(c.N) / float64(f.limit.per))
	}
	if c.Interface == commandLine {
		trips += f.limit.processes
	}
	return trips
}

// A series is the passes of one feature at one size.
type series struct {
	*bench
	t        *testing.T
	feature  feature
	template pass
}

func (s series) run(c *cell, delay time.Duration) cost {
	p := s.template
	p.delay = delay
	return s.runPass(s.t, p, s.drivers[c.Interface], s.feature.run)
}

func (s series) measureSmall(cells []*cell) {
	for _, c := range cells {
		c.Small = s.run(c, 0).least(s.run(c, 0))
		// Work overlaps with the delay, so the count is exact only if the delay dominates.
		delay := min(max(5*c.Small.Millis/s.feature.tripLimit(c), 20), 500)
		slow := s.run(c, time.Duration(delay*float64(time.Millisecond)))
		c.Trips = (slow.Millis - c.Small.Millis) / delay
	}
}

func (s series) measureLarge(cells []*cell) {
	commands := func() int {
		time.Sleep(sampleAge)
		return total(s.t, s.cluster, commandsMetric)
	}
	before := commands()
	for _, c := range cells {
		passes := 1
		// A stall of the machine must not count as growth.
		for c.Large = s.run(c, 0); passes < 3 && c.outgrows(); passes++ {
			c.Large = c.Large.least(s.run(c, 0))
		}
		after := commands()
		perPass := float64(after-before) / float64(passes)
		if contractDrivers[c.Interface] != nil {
			perPass -= pairLimit.commands // of connect
		}
		c.Commands, before = perPass/float64(s.template.n), after
	}
}

// A pass is one run of a feature through one interface.
type pass struct {
	*trial
	bench    *bench
	rng      *rand.Rand
	n        int
	fixture  []string
	delay    time.Duration // of each round trip in the timed part
	links    map[string]*proxy
	cleanups []func()
	cost     cost
}

// runPass calls run and then its cleanups. It ends the test if an expectation fails.
func (b *bench) runPass(t *testing.T, p pass, d *contractDriver, run func(*pass)) cost {
	d = cmp.Or(d, b.drivers[httpAPI])
	err := b.try(t, d, func(trial *trial) {
		p.trial, p.bench, p.links = trial, b, map[string]*proxy{}
		run(&p)
		p.atOnce(len(p.cleanups), func(i int) { p.cleanups[i]() })
	})
	if err != nil {
		t.Fatalf("%s, n = %d: %v", d.sdk.name, p.n, err)
	}
	return p.cost
}

func (p *pass) must(err error) { p.require(err == nil, "%v", err) }

var cleanupsMutex sync.Mutex

// atEnd adds a cleanup. Cleanups run concurrently.
func (p *pass) atEnd(f func()) {
	cleanupsMutex.Lock()
	defer cleanupsMutex.Unlock()
	p.cleanups = append(p.cleanups, f)
}

// atOnce runs n calls of f concurrently, and fails if an expectation of any call does.
func (p *pass) atOnce(n int, f func(i int)) {
	errs := make([]error, n)
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { errs[i] = p.try(p.test, p.driver, func(*trial) { f(i) }) })
	}
	running.Wait()
	p.must(cmp.Or(errs...))
}

// names draws n fresh names of 30 to 70 bytes, whose prefix no other name has.
func (p *pass) names(n int) []string {
	names, prefix := make([]string, n), fmt.Sprintf("%016x/", p.rng.Uint64())
	for i := range names {
		names[i] = fmt.Sprintf("%s%013x%s", prefix, p.rng.Uint64()>>12, strings.Repeat("x", p.rng.IntN(41)))
	}
	return names
}

// rivalHolds makes another client hold locks until the end of the pass.
func (p *pass) rivalHolds(names []string) {
	for set := range slices.Chunk(names, mortise.MaxLockAllNames) {
		grants, err := p.rival.LockAll(p.test.Context(), set)
		p.must(err)
		p.atEnd(func() { p.must(grants.Release(p.test.Context())) })
	}
}

// linkTo returns an address that leads to target, with the delay of the pass.
func (p *pass) linkTo(target string) string {
	p.links[target] = startProxy(p.test, []string{target})
	return p.links[target].endpoints[0]
}

// connect returns a new client. That of an SDK has had a lock, so that it has its connection and its session.
func (p *pass) connect() *call {
	r := request{Op: opOpen, Endpoint: p.endpoint(p.linkTo(p.gateway())), TTL: millis(longTTL.Milliseconds())}
	c := p.send(r).succeeds()
	p.atEnd(func() { c.do(opClose).succeeds() })
	if p.driver.Process != nil {
		c.start(request{Op: opLock, Name: p.names(1)[0]}).succeeds().do(opRelease).succeeds()
	}
	return c
}

func (c *call) startAll(n int, nth func(int) request) (calls []*call) {
	for i := range n {
		calls = append(calls, c.start(nth(i)))
	}
	return calls
}

func awaitAll(calls []*call) []*call {
	for _, c := range calls {
		c.succeeds()
	}
	return calls
}

// timed measures the cost of f.
func (p *pass) timed(f func()) {
	setDelay := func(d time.Duration) {
		for target, link := range p.links {
			link.set(condition{delay: d}, target)
		}
	}
	setDelay(p.delay)
	defer setDelay(0)
	p.takePeakMB()
	allocated, resident := p.bench.allocatedMB(p.cluster.Servers...), p.takePeakMB()
	start := time.Now()
	f()
	p.cost.Millis = time.Since(start).Seconds() * 1000
	p.cost.ClientMB = max(p.takePeakMB()-resident, 0)
	p.cost.ServerMB = max(p.bench.allocatedMB(p.cluster.Servers...)-allocated-p.bench.scrapeMB, 0)
}

// takePeakMB returns the peak resident memory of an SDK's driver, and resets the peak to the current value.
func (p *pass) takePeakMB() float64 {
	if p.driver.Process == nil {
		return 0
	}
	dir := fmt.Sprint("/proc/", p.driver.PID)
	status, err := os.ReadFile(dir + "/status")
	p.must(err)
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	var kB float64
	_, err = fmt.Sscan(peak, &kB)
	p.must(cmp.Or(err, os.WriteFile(dir+"/clear_refs", []byte("5"), 0)))
	return kB / 1000
}
