package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

// A driver controls the clients of a setup. It is a loadgen.Fleet or a program.
type driver interface {
	Run(ctx context.Context, name string, load loadgen.Load) (loadgen.Result, error)
	Close() error
}

// runner measures rows one at a time.
type runner struct {
	options
	clusters map[setup]*cluster
	drivers  map[setup]driver
	// lostEarly counts the locks that the latest setup lost before its first sample, which reports them.
	lostEarly int
	// unfilled counts the long-lived locks that the latest setup could not acquire.
	unfilled int
	// clientKB is the servers' memory per idle client of the latest weighed setup.
	clientKB float64
}

func newRunner(o options) *runner {
	return &runner{options: o, clusters: map[setup]*cluster{}, drivers: map[setup]driver{}}
}

// errLost fails a row whose result is nevertheless complete.
var errLost = errors.New("locks were lost")

// jvmWarmUp is the time for which ZooKeeper's throughput rises, until the JIT compiler has finished.
const jvmWarmUp = 24 * time.Second

// run measures, saves and prints the selected rows. A row that fails does not prevent the others.
func run(ctx context.Context, o options, selected []row) error {
	if len(o.baselines) > 0 {
		dir, err := os.MkdirTemp(o.dataDir, "mortise-builds-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		o.copies, err = o.copyBuilds(dir)
		if err != nil {
			return err
		}
	}
	if len(o.baselines) > 0 || o.onlyMortise { // out of reach of `make bench-docs`
		o.results = filepath.Join(o.results, "baseline")
	}
	r := newRunner(o)
	defer r.stop(nil)
	start, measured := time.Now(), results{}
	var failures []error
	for i, row := range selected {
		log.Printf("row %d of %d: %s", i+1, len(selected), row.title)
		res, err := r.measureRow(ctx, row)
		if ctx.Err() != nil {
			failures = append(failures, errors.New("interrupted"))
			break
		}
		if err == nil || errors.Is(err, errLost) {
			measured[row.name] = res
			fmt.Println(row.report(res))
			err = errors.Join(err, row.save(res, o.results))
		}
		if err != nil {
			log.Printf("row %s failed: %v", row.name, err)
			failures = append(failures, fmt.Errorf("row %s: %w", row.name, err))
			r.stop(nil)
		}
	}
	for _, s := range summaries {
		if table := s.table(measured); table != "" {
			fmt.Println(table)
		}
	}
	fmt.Print(sdkSummary(measured))
	log.Printf("measured %d of %d rows in %v; the results are in %s",
		len(measured), len(selected), time.Since(start).Round(time.Second), o.results)
	return errors.Join(failures...)
}

func (r *runner) measureRow(ctx context.Context, row row) (result, error) {
	trials, rounds := row.plan(r.options)
	res, err := r.describe(ctx, row, trials, rounds)
	if err != nil {
		return res, err
	}
	r.stop(trials)
	if row.ofSDKs() {
		if err := trials[0].language.install(ctx); err != nil {
			return res, err
		}
	}
	if row.simultaneous(r.options) {
		err := measureSimultaneously(ctx, r.options, row, trials, &res)
		return res, err
	}
	if row.alone {
		defer r.stop(nil)
	}
	var lost error
	for i, order := range schedule(trials, rounds, rand.New(rand.NewPCG(rand.Uint64(), 0))) {
		saturated := map[setup]bool{}
		for j, t := range order {
			if saturated[t.setup] {
				continue
			}
			if row.alone && (j == 0 || t.setup != order[j-1].setup) {
				r.stop(nil)
			}
			var s sample
			if t.search {
				s, err = r.searchRate(ctx, row, t)
			} else {
				s, err = r.measure(ctx, t)
			}
			if err = cmp.Or(ctx.Err(), err); err != nil {
				return res, fmt.Errorf("%s: %w", t.key().label(), err)
			}
			r.record(row, i, t, s, &res)
			saturated[t.setup] = s.Saturated
			if row.limited() && (s.Lost > 0 || s.Held < t.locks) {
				lost = errLost
			}
		}
	}
	return res, lost
}

// record adds a trial's sample to a result. Rounds count from 0.
func (r *runner) record(row row, round int, t trial, s sample, res *result) {
	if p, ok := r.drivers[t.setup].(*program); ok {
		res.Libraries[t.client] = p.library
	}
	log.Printf("  round %d of %d: %s", round+1, res.Rounds, row.progress(s))
	res.Samples = append(res.Samples, s)
}

// describe returns a result without samples. It fails if the machine cannot run the row.
func (r *runner) describe(ctx context.Context, row row, trials []trial, rounds int) (result, error) {
	res := result{
		Date: time.Now().UTC().Truncate(time.Second), CPUs: runtime.NumCPU(), Versions: map[string]string{},
		Rounds: rounds, Seconds: trials[0].load.Duration.Seconds(), Libraries: map[string]string{},
	}
	binary, err := os.ReadFile(r.mortise)
	if err != nil {
		return res, err
	}
	res.Binary = fmt.Sprintf("%x", sha256.Sum256(binary))
	if trials[0].shards == 0 {
		res.Shards = r.shards
	}
	if row.limited() {
		res.CPULimit = r.cpuLimit
		if _, err := findCPUController(cgroupRoot); err != nil {
			return res, err
		}
	}
	for _, t := range trials {
		if label := t.key().label(); res.Versions[label] == "" {
			version, err := t.system.version(ctx, r.of(t.setup))
			if err != nil {
				return res, fmt.Errorf("%s does not run; see ops/bench/README.md: %w", label, err)
			}
			res.Versions[label] = version
		}
	}
	return res, nil
}

func (r *runner) measure(ctx context.Context, t trial) (sample, error) {
	if err := r.prepare(ctx, t); err != nil {
		return sample{}, err
	}
	return r.takeSample(ctx, t)
}

// takeSample measures a trial that has been prepared.
func (r *runner) takeSample(ctx context.Context, t trial) (sample, error) {
	c := r.clusters[t.servers()]
	if t.join > 0 {
		log.Printf("  starting %d more nodes", t.join)
		if err := errors.Join(c.launchNodes(r.of(t.setup), t.join, 0), c.limitCPU(r.cpuLimit)); err != nil {
			return sample{}, err
		}
	}
	if t.client != "" {
		if _, err := r.apply(ctx, "lead-in", t.setup, loadgen.Load{Workers: t.x, Duration: leadIn}); err != nil {
			return sample{}, err
		}
	}
	var counts map[string]float64
	if t.counted {
		var err error
		if counts, err = c.readCounts(ctx); err != nil {
			return sample{}, err
		}
	}
	before, err := c.usage()
	if err != nil {
		return sample{}, err
	}
	res, err := r.apply(ctx, "sample", t.setup, t.load)
	after, usageErr := c.usage()
	if err = cmp.Or(usageErr, err); err != nil {
		return sample{}, err
	}
	if !t.overload && (res.Lost > 0 || !t.idle() && res.Completed == 0 || t.load.Workers > 0 && res.Failed > 0) {
		return sample{}, fmt.Errorf("the sample is invalid: %v; first error: %s", res, res.FirstError)
	}
	if res.Failed > 0 {
		log.Printf("  %s failed %d of %d pairs; first error: %s",
			t.system.name, res.Failed, res.Offered, res.FirstError)
	}
	if f := res.Fast; f != nil && f.Failed > 0 {
		log.Printf("  %s failed %d of %d fast pairs; first error: %s", t.system.name, f.Failed, f.Offered, f.FirstError)
	}
	s := newSample(t, res, before, after)
	s.Lost, r.lostEarly = s.Lost+r.lostEarly, 0
	s.Incomplete += r.unfilled
	if t.weighed {
		s.ClientKB = r.clientKB
	}
	if t.counted {
		err = c.addCounts(ctx, &s, counts, res.Completed)
	}
	return s, err
}

// servers returns the part of a setup that determines its cluster.
func (s setup) servers() setup {
	return setup{system: s.system, build: s.build, shards: s.shards, nodes: s.nodes}
}

// apply runs one phase.
func (r *runner) apply(ctx context.Context, name string, s setup, load loadgen.Load) (loadgen.Result, error) {
	load.Within = r.clusters[s.servers()].hot
	res, err := r.drivers[s].Run(ctx, name, load)
	if load.Workers > 0 && res.Fast != nil { // a closed loop uses only one tier
		res = *res.Fast
		res.Lost = 0 // a failover or a migration drops a fast lock
	}
	return res, err
}

// prepare starts the trial's cluster and clients unless they are running, and warms up new clients.
func (r *runner) prepare(ctx context.Context, t trial) error {
	if r.drivers[t.setup] != nil {
		if t.route != toAny && t.system.isMortise() { // an election may have moved a leader
			return r.clusters[t.servers()].gatherLeaders(ctx, r.of(t.setup))
		}
		return nil
	}
	warmUp := t.load
	warmUp.Duration = max(t.load.Duration/2, 2*time.Second)
	if t.idle() {
		warmUp.Duration = r.settle
	} else if t.search { // registers every session in nearly every shard
		warmUp.Workers, warmUp.Names, warmUp.Duration = t.clients, 1000, t.load.Duration
	} else if t.load.Rate > 0 && t.load.Names > 0 { // without names, the workers would contend for one
		warmUp.Workers = 256
	} else if t.system == floor { // has no sessions to register, and no fill to recover from
		warmUp.Duration = 2 * time.Second
	}
	if r.clusters[t.servers()] == nil {
		c, err := startCluster(ctx, t.system, r.of(t.setup))
		if err != nil {
			return err
		}
		r.clusters[t.servers()] = c
		if t.system == zooKeeper {
			warmUp.Duration = jvmWarmUp
		}
	}
	c := r.clusters[t.servers()]
	endpoints, err := c.endpointsFor(ctx, t.setup, r.of(t.setup))
	if err != nil {
		return err
	}
	if t.client != "" {
		return r.prepareProgram(ctx, t.setup, endpoints)
	}
	if t.skewed {
		l, err := readLayout(ctx, c.admin[0])
		if err != nil {
			return err
		}
		c.hot, err = l.hotNames()
		if err != nil {
			return err
		}
	}
	withoutClients, err := c.usage()
	if err != nil {
		return err
	}
	fleet, err := loadgen.Start(t.fleetConfig(endpoints, c.redis), func() *exec.Cmd { return r.loadProcess(t.setup) })
	if err != nil {
		return err
	}
	r.drivers[t.setup] = fleet
	filled, err := fleet.Fill(ctx)
	if err != nil {
		return err
	}
	r.lostEarly, r.unfilled = filled.Lost, t.locks-filled.Completed
	if filled.Held != t.locks {
		err = fmt.Errorf("acquired %d of %d locks: %s", filled.Held, t.locks, filled.FirstError)
		if !t.overload {
			return err
		}
		log.Printf("  %s %v", t.system.name, err)
	}
	if t.weighed {
		r.clientKB, err = r.weighClients(t, withoutClients)
		if err != nil {
			return err
		}
	}
	res, err := r.apply(ctx, "warm-up", t.setup, warmUp)
	r.lostEarly += res.Lost
	if err == nil && res.Lost > 0 && !t.overload {
		err = fmt.Errorf("lost %d locks: %s", res.Lost, res.FirstError)
	}
	return err
}

// fleetConfig describes the trial's Go clients.
func (t trial) fleetConfig(endpoints []string, redis string) loadgen.Config {
	cfg := loadgen.FleetConfig()
	cfg.Endpoints, cfg.Redis, cfg.Clients, cfg.Locks = endpoints, redis, t.clients, t.locks
	cfg.HTTP = t.system == mortiseHTTP
	cfg.Pinned = t.nodes > 0 || cfg.HTTP || t.route != toAny
	cfg.Processes, cfg.MaxPending = max(1+t.clients/1000, t.locks/250_000), 4096
	if t.locks > 200_000 { // the fill and the samples take minutes
		cfg.Progress = os.Stderr
	} else {
		cfg.InFlight = 512 // the fleet's default would inflate the memory of servers that hold few locks
	}
	if t.weighed { // the timeout must not hide the slowest acquire
		cfg.Timeout = time.Minute
	}
	return cfg
}

func (r *runner) loadProcess(s setup) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", "-load-process", s.system.name)
	if s.system.dial == nil { // the SDK then has the same version as the servers
		cmd = exec.Command(r.of(s).mortise, "bench", "load-process")
	}
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, childAttributes(syscall.SIGKILL)
	return cmd
}

// stop ends all clients and clusters. It keeps ZooKeeper if one of the given trials uses it, so that its JVM warms up
// only once. The copies of Mortise must be of the same age.
func (r *runner) stop(keep []trial) {
	for s, f := range r.drivers {
		if err := f.Close(); err != nil {
			log.Printf("stopping the clients of %s: %v", s.system.name, err)
		}
	}
	clear(r.drivers)
	for s, c := range r.clusters {
		if s.system != zooKeeper || !slices.ContainsFunc(keep, func(t trial) bool { return t.servers() == s }) {
			c.stop()
			delete(r.clusters, s)
		}
	}
}
