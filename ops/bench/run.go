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
	for round := range res.Rounds {
		saturated := map[*system]bool{}
		for _, t := range row.trials {
			if saturated[t.system] {
				continue
			}
			if row.alone {
				r.stop(nil)
			}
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
	return r.duration
}

func (r *runner) measure(ctx context.Context, t trial) (sample, error) {
	if r.fleets[t.system] == nil {
		if err := r.prepare(ctx, t); err != nil {
			return sample{}, err
		}
	}
	c := r.clusters[t.system]
	before, err := c.usage()
	if err != nil {
		return sample{}, err
	}
	t.load.Duration = r.sampleLength(t)
	res, err := r.fleets[t.system].Run(ctx, "sample", t.load)
	after, usageErr := c.usage()
	if err = cmp.Or(usageErr, err); err != nil {
		return sample{}, err
	}
	if res.Lost > 0 || !t.idle() && res.Completed == 0 || t.load.Workers > 0 && res.Failed > 0 {
		return sample{}, fmt.Errorf("the sample is invalid: %v; first error: %s", res, res.FirstError)
	}
	if res.Failed > 0 {
		log.Printf("  %s failed %d of %d pairs; first error: %s",
			t.system.name, res.Failed, res.Offered, res.FirstError)
	}
	return newSample(t, res, before, after), nil
}

// prepare starts the trial's clients, and its cluster if necessary, and warms them up.
func (r *runner) prepare(ctx context.Context, t trial) error {
	warmUp := t.load
	warmUp.Duration = r.duration / 2
	if t.idle() {
		warmUp.Duration = r.settle
	} else if t.load.Rate > 0 {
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
	cfg.Processes, cfg.InFlight, cfg.MaxPending = 1+t.clients/1000, 512, 4096
	fleet, err := bench.Start(cfg, func() *exec.Cmd { return r.loadProcess(t.system) })
	if err != nil {
		return err
	}
	r.fleets[t.system] = fleet
	if res, err := fleet.Fill(ctx); err != nil {
		return err
	} else if res.Held != t.locks {
		return fmt.Errorf("acquired %d of %d locks: %s", res.Held, t.locks, res.FirstError)
	}
	res, err := fleet.Run(ctx, "warm-up", warmUp)
	if err == nil && res.Lost > 0 {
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
