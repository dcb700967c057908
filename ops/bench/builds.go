package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// The builds of Mortise in a row, besides the build under test. A further binary of -baseline is named by its path.
const (
	baseline = "baseline" // the first binary of -baseline
	control  = "control"  // a second copy of the baseline or, without a baseline, of the build under test
)

// The defaults of a row whose builds run at the same time. Its samples can be long, because drift affects all builds.
const (
	simultaneousRounds = 20
	simultaneousSlice  = 4 * time.Second
)

// binary returns the path of a build.
func (o options) binary(build string) string {
	switch {
	case o.copies[build] != "":
		return o.copies[build]
	case build == "" || len(o.baselines) == 0:
		return o.mortise
	case build == baseline || build == control:
		return o.baselines[0]
	}
	return build
}

// copyBuilds gives each build a new file in dir. Processes of one file share their code in the processor's caches,
// which makes them 2 to 3% cheaper, and the way in which a file was written can matter too.
func (o options) copyBuilds(dir string) (copies map[string]string, err error) {
	copies = map[string]string{}
	for i, build := range append([]string{"", baseline, control}, o.baselines[1:]...) {
		code, err := os.ReadFile(o.binary(build))
		copies[build] = filepath.Join(dir, fmt.Sprint("mortise-", i))
		if err = cmp.Or(err, os.WriteFile(copies[build], code, 0o700)); err != nil {
			return nil, err
		}
	}
	return copies, nil
}

// simultaneous reports whether the row compares builds at the same time. Only closed loops do so: the other loads
// measure what a system achieves with the whole machine.
func (r row) simultaneous(o options) bool {
	return len(o.baselines) > 0 && !r.alone && r.trials[0].load.Workers > 0
}

// withBuilds returns the row's trials for all builds. A comparison of builds omits the peers.
func (r row) withBuilds(o options, rounds int) (all []trial) {
	if len(o.baselines) == 0 {
		all = slices.Clone(r.trials)
		// With new clusters in every round, the intervals already include the differences that a control would show.
		if rounds > 1 && !r.alone && !r.ofSDKs() {
			all = append(all, all[0])
			all[len(all)-1].build = control
		}
		return all
	}
	builds, simultaneous := append([]string{"", baseline}, o.baselines[1:]...), r.simultaneous(o)
	if simultaneous {
		builds = append(builds, control)
	}
	for _, t := range r.trials {
		if t.system == floor && !simultaneous {
			all = append(all, t)
		}
		if !t.system.isMortise() || t.system == oneShard {
			continue
		}
		if simultaneous { // a random choice of gateways would be a lasting difference between the builds
			t.route = cmp.Or(t.route, toAllInTurn)
		}
		for _, t.build = range builds {
			all = append(all, t)
		}
	}
	return all
}

// measureSimultaneously measures the trials that differ only in their build at the same time, so that they share the
// machine's noise.
func measureSimultaneously(ctx context.Context, o options, row row, trials []trial, res *result) error {
	var tested []trial
	runners := map[string]*runner{} // by build, because a runner is not safe for concurrent use
	for _, t := range trials {
		if t.build == "" {
			tested = append(tested, t)
		}
		if runners[t.build] == nil {
			runners[t.build] = newRunner(o)
			defer runners[t.build].stop(nil)
		}
	}
	for i, order := range schedule(tested, res.Rounds, rand.New(rand.NewPCG(rand.Uint64(), 0))) {
		for _, t := range order {
			// No sample may begin while another build is still starting.
			err := eachBuild(runners, t, func(r *runner, t trial) error { return r.prepare(ctx, t) })
			if err = cmp.Or(ctx.Err(), err); err != nil {
				return err
			}
			var mu sync.Mutex
			err = eachBuild(runners, t, func(r *runner, t trial) error {
				s, err := r.takeSample(ctx, t)
				if err = cmp.Or(ctx.Err(), err); err != nil {
					return err
				}
				mu.Lock()
				defer mu.Unlock()
				r.record(row, i, t, s, res)
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// eachBuild calls fn concurrently with each build's runner and copy of t. The order of the map varies, so no build
// always starts first.
func eachBuild(runners map[string]*runner, t trial, fn func(*runner, trial) error) error {
	results := make(chan error)
	for build, r := range runners {
		own := t
		own.build = build
		go func() {
			err := fn(r, own)
			if err != nil {
				err = fmt.Errorf("%s: %w", own.key().label(), err)
			}
			results <- err
		}()
	}
	var err error
	for range runners {
		err = errors.Join(err, <-results)
	}
	return err
}
