//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// qualify runs each suite that has not yet passed on the current commit, and prints the results of all suites. It
// continues after a failed suite, and returns an error unless all have passed without an open failure.
func (r *runner) qualify(ctx context.Context, suites []suite) error {
	version, err := r.version()
	if err != nil {
		return err
	}
	if strings.HasSuffix(version, dirtySuffix) {
		return errors.New("results belong to a commit: commit your changes, or run a single suite with make test-suite")
	}
	dir := filepath.Join(r.dir, "qualify", version)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	r.printf("qualify: %d suites on commit %s, with logs in %s\n", len(suites), version, dir)

	start := time.Now()
	var results sync.Map // by suite
	err = inLanes(suites, func(lane []suite) error {
		for _, s := range lane {
			res, err := r.runUnlessPassed(ctx, s, version, dir)
			if err != nil {
				return err
			}
			results.Store(s, res)
		}
		return nil
	})

	r.printf("\n%-20s %-11s %-12s %s\n", "suite", "lane", "result", "duration")
	counts := map[outcome]int{}
	for _, s := range suites {
		res, lane := result{outcome: interrupted}, "foreground"
		if stored, ok := results.Load(s); ok {
			res = stored.(result)
		}
		if s.background {
			lane = "background"
		}
		counts[res.outcome]++
		r.printf("%-20s %-11s %-12s %v\n", s.name, lane, res.outcome, res.took)
	}
	r.printf("qualify: %d of %d suites have passed on commit %s; this run took %v\n",
		counts[passed], len(suites), version, time.Since(start).Round(time.Second))
	if err == nil && counts[interrupted] > 0 {
		err = errors.New("interrupted; run the same command to continue")
	}
	return errors.Join(err, r.openFailures(version+"-*"))
}

// runUnlessPassed returns the saved result of a suite that has passed, and otherwise runs the suite.
func (r *runner) runUnlessPassed(ctx context.Context, s suite, version, dir string) (result, error) {
	saved := filepath.Join(dir, s.name+".passed")
	text, _ := os.ReadFile(saved) // the suite runs again if its file is missing or incomplete
	if took, err := time.ParseDuration(string(text)); err == nil {
		return result{passed, took}, nil
	}
	res, err := r.run(ctx, s, version, dir)
	if err != nil || res.outcome != passed {
		return res, err
	}
	now, err := r.version()
	if err != nil {
		return res, err
	}
	if now != version {
		return res, fmt.Errorf("the working tree changed from %s to %s during %s; work in another checkout meanwhile",
			version, now, s.name)
	}
	return res, os.WriteFile(saved, []byte(res.took.String()), 0o644)
}
