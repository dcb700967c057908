//go:build unix

package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
)

// search runs the suites in rotation until ctx is done, and returns an error if any failure is open.
func (r *runner) search(ctx context.Context, suites []suite) error {
	version, err := r.version()
	if err != nil {
		return err
	}
	dir := filepath.Join(r.dir, "search")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	r.printf("search: %d suites on commit %s, with logs in %s; stop with Ctrl-C\n", len(suites), version, dir)
	err = inLanes(suites, func(queue []suite) error {
		// In a fixed order, short searches would never reach the last suites.
		rand.Shuffle(len(queue), func(i, j int) { queue[i], queue[j] = queue[j], queue[i] })
		previous := map[suite]outcome{}
		for len(queue) > 0 && ctx.Err() == nil {
			s := queue[0]
			queue = slices.Delete(queue, 0, 1)
			res, err := r.run(ctx, s, version, dir)
			if err != nil {
				return err
			}
			if res.outcome == failed && previous[s] == failed { // a lasting failure would be saved without end
				r.printf("%s: failed twice in a row, so this search omits it from now on\n", s.name)
				continue
			}
			previous[s] = res.outcome
			queue = append(queue, s)
		}
		return nil
	})
	return errors.Join(err, r.openFailures("*"))
}
