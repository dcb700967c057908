// Package cpuquota watches the CPU quota that a Linux cgroup imposes on the process. The Go runtime reveals the quota
// only rounded up to whole cores, and not whether it is used up.
//
// It is exported for the servers and has no compatibility guarantee.
package cpuquota

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/proto/await"
)

// pollInterval bounds the age of a Watcher's answers. A quota can change while the process runs.
const pollInterval = time.Second

// Watcher has the recent state of the quota. The zero value reports no quota. A Watcher is safe for concurrent use.
type Watcher struct {
	millicores atomic.Int64
	throttled  atomic.Bool
}

// Run updates w until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	root := os.DirFS("/")
	for last := read(root); ; {
		w.millicores.Store(last.millicores)
		if !await.Sleep(ctx, pollInterval) {
			return
		}
		s := read(root)
		w.throttled.Store(s.throttledPeriods > last.throttledPeriods)
		last = s
	}
}

// Cores returns the quota in cores, or 0 if there is none.
func (w *Watcher) Cores() float64 { return float64(w.millicores.Load()) / 1000 }

// Throttled reports whether the quota was used up at some time in the last whole second.
func (w *Watcher) Throttled() bool { return w.throttled.Load() }

type state struct{ millicores, throttledPeriods int64 }

// read combines the process's cgroup and its ancestors. root is the root of the file system.
func read(root fs.FS) (s state) {
	text := func(elem ...string) string {
		b, _ := fs.ReadFile(root, path.Join(elem...)) // a missing file means no quota
		return string(b)
	}
	for line := range strings.Lines(text("proc/self/cgroup")) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // hierarchy, controllers, path
		if len(fields) < 3 || !path.IsAbs(fields[2]) {
			continue
		}
		v1 := slices.Contains(strings.Split(fields[1], ","), "cpu")
		// A container may see its own group at the mount point, whatever the path says.
		for group, more := fields[2], v1 || fields[1] == ""; more; group, more = path.Dir(group), group != "/" {
			var dir, limit string
			if v1 {
				dir = path.Join("sys/fs/cgroup/cpu", group)
				limit = strings.TrimSpace(text(dir, "cpu.cfs_quota_us")) + " " + text(dir, "cpu.cfs_period_us")
			} else {
				dir = path.Join("sys/fs/cgroup", group)
				limit = text(dir, "cpu.max")
			}
			var quota, period, throttled int64
			if _, _ = fmt.Sscan(limit, &quota, &period); quota <= 0 || period <= 0 {
				continue
			}
			if m := max(1000*quota/period, 1); s.millicores == 0 || m < s.millicores {
				s.millicores = m
			}
			_, count, _ := strings.Cut(text(dir, "cpu.stat"), "nr_throttled")
			_, _ = fmt.Sscan(count, &throttled)
			s.throttledPeriods += throttled
		}
	}
	return s
}
