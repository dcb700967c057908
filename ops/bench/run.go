package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/bench"
)

// runner measures rows one at a time.
type runner struct {
	options
	// clusters outlive a row if the next row uses them too, so that ZooKeeper's JVM warms up only once.
	clusters map[*system]*cluster
	fleets   map[*system]*bench.Fleet // of the current row
}

// run measures, saves and prints the selected rows. A row that fails does not prevent the others.
func run(ctx context.Context, o options, selected []row) error {
	r := &runner{options: o, clusters: map[*system]*cluster{}, fleets: map[*system]*bench.Fleet{}}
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
		if err == nil {
			measured[row.name] = res
			fmt.Println(row.table(res))
			err = res.save(o.results, row.name)
		}
		if err != nil {
			log.Printf("row %s failed: %v", row.name, err)
			failures = append(failures, fmt.Errorf("row %s: %w", row.name, err))
			r.stop(nil)
		}
	}
	fmt.Print(summary(measured))
	log.Printf("measured %d of %d rows in %v; `make bench-docs` publishes the results in %s",
		len(measured), len(selected), time.Since(start).Round(time.Second), o.results)
	return errors.Join(failures...)
}

func (r *runner) measureRow(ctx context.Context, row row) (result, error) {
	res := result{Date: time.Now().UTC().Truncate(time.Second), CPUs: runtime.NumCPU(), Versions: map[string]string{}}
	for _, t := range row.trials {
		if res.Versions[t.system.name] == "" {
			version, err := t.system.version(ctx, r.options)
			if err != nil {
				return res, fmt.Errorf("%s does not run; see `make bench-deps`: %w", t.system.name, err)
			}
			res.Versions[t.system.name] = version
		}
	}
	res.Rounds, res.Seconds = r.rounds, r.sampleLength(row.trials[0]).Seconds()
	if row.once {
		res.Rounds = 1
	}
	if row.trials[0].shards == 0 {
		res.Shards = r.shards
	}
	r.stop(row.trials)
	if row.alone {
		defer r.stop(nil)
	}
	var previous trial
	for round := range res.Rounds {
		saturated := map[*system]bool{}
		for _, t := range row.trials {
			if saturated[t.system] {
				continue
			}
			if row.alone && !t.sameSetup(previous) {
				r.stop(nil)
			}
			previous = t
			s, err := r.measure(ctx, t)
			if err = cmp.Or(ctx.Err(), err); err != nil {
				return res, fmt.Errorf("%s: %w", t.system.name, err)
			}
			log.Printf("  round %d of %d: %s", round+1, res.Rounds, row.progress(s))
			res.Samples, saturated[t.system] = append(res.Samples, s), s.Saturated
		}
	}
	return res, nil
}

func (r *runner) sampleLength(t trial) time.Duration {
	if t.idle() {
		return r.idle
	}
	return cmp.Or(t.load.Duration, r.duration)
}

func (r *runner) measure(ctx context.Context, t trial) (sample, error) {
	if err := r.prepare(ctx, t); err != nil {
		return sample{}, err
	}
	c := r.clusters[t.system]
	before, err := c.usage()
	if err != nil {
		return sample{}, err
	}
	t.load.Duration = r.sampleLength(t)
	res, err := r.apply(ctx, "sample", t.system, t.load)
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
	return newSample(t, res, before, after), nil
}

// apply runs one phase. If another system serves the fast pairs, its clients run concurrently.
func (r *runner) apply(ctx context.Context, name string, s *system, load bench.Load) (bench.Result, error) {
	if s.fast == nil || load.FastRate == 0 {
		return r.fleets[s].Run(ctx, name, load)
	}
	var fast bench.Result
	var fastErr error
	var wg sync.WaitGroup
	fastLoad := bench.Load{Rate: load.FastRate, Duration: load.Duration}
	wg.Go(func() { fast, fastErr = r.fleets[s.fast].Run(ctx, name+", fast", fastLoad) })
	load.FastRate = 0
	res, err := r.fleets[s].Run(ctx, name, load)
	wg.Wait()
	res.Fast, res.ClientCores = &fast, res.ClientCores+fast.ClientCores
	return res, cmp.Or(err, fastErr)
}

// prepare starts the trial's cluster and clients unless they are running, and warms up new clients.
func (r *runner) prepare(ctx context.Context, t trial) error {
	if r.fleets[t.system] != nil {
		return nil
	}
	if t.system.fast != nil {
		// One worker for each client opens every connection before the sample.
		fast := trial{system: t.system.fast, clients: t.clients, load: bench.Load{Workers: t.clients, Names: 1}}
		if err := r.prepare(ctx, fast); err != nil {
			return err
		}
	}
	warmUp := t.load
	warmUp.Duration = r.sampleLength(t) / 2
	if t.idle() {
		warmUp.Duration = r.settle
	} else if t.load.Rate > 0 && t.load.Names > 0 { // without names, the workers would contend for one
		warmUp.Workers = 256
	}
	if r.clusters[t.system] == nil {
		o := r.options
		o.shards = cmp.Or(t.shards, o.shards)
		c, err := startCluster(ctx, t.system, o)
		if err != nil {
			return err
		}
		r.clusters[t.system] = c
		if t.system == zooKeeper { // its throughput rises until the JIT compiler has finished
			warmUp.Duration = 8 * r.duration
		}
	}
	cfg := bench.FleetConfig()
	cfg.Endpoints, cfg.Clients, cfg.Locks = r.clusters[t.system].endpoints, t.clients, t.locks
	cfg.Processes, cfg.InFlight, cfg.MaxPending = max(1+t.clients/1000, t.locks/250_000), 512, 4096
	if t.overload { // the fill and the samples take minutes
		cfg.Progress = os.Stderr
	}
	fleet, err := bench.Start(cfg, func() *exec.Cmd { return r.loadProcess(t.system) })
	if err != nil {
		return err
	}
	r.fleets[t.system] = fleet
	if res, err := fleet.Fill(ctx); err != nil {
		return err
	} else if res.Held != t.locks {
		err = fmt.Errorf("acquired %d of %d locks: %s", res.Held, t.locks, res.FirstError)
		if !t.overload {
			return err
		}
		log.Printf("  %s %v", t.system.name, err)
	}
	res, err := r.apply(ctx, "warm-up", t.system, warmUp)
	if err == nil && res.Lost > 0 && !t.overload {
		err = fmt.Errorf("lost %d locks: %s", res.Lost, res.FirstError)
	}
	return err
}

func (r *runner) loadProcess(s *system) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", "-load-process", s.name)
	if s.dial == nil { // the SDK then has the same version as the servers
		cmd = exec.Command(r.mortise, "bench", "load-process")
	}
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, childAttributes(syscall.SIGKILL)
	return cmd
}

// stop ends all clients, and the clusters that none of the given trials uses.
func (r *runner) stop(keep []trial) {
	for s, f := range r.fleets {
		if err := f.Close(); err != nil {
			log.Printf("stopping the clients of %s: %v", s.name, err)
		}
	}
	clear(r.fleets)
	for s, c := range r.clusters {
		if !slices.ContainsFunc(keep, func(t trial) bool { return t.system == s }) {
			c.stop()
			delete(r.clusters, s)
		}
	}
}
