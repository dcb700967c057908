//go:build system

package fleet

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// idleWindow covers two evaluations of the cluster's health, and one keepalive of each unused connection.
const idleWindow = 10 * time.Second

// idleCost is what the mean node does per second.
type idleCost struct {
	// wakeups counts the times that a thread slept. writes counts the write calls, most of which send a TCP message,
	// and kilobytes their data.
	wakeups, writes, kilobytes float64
}

// TestIdleCost bounds the work of an idle node. It counts events instead of CPU time, so a slow host does not raise the
// results, except by causing elections. A window is therefore repeated until one is within the limits.
func TestIdleCost(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	// Probes account for 6.2 KB per peer. Wakeups vary most, because a busy host merges them.
	limits := map[int]idleCost{
		3:  {wakeups: 700, writes: 75, kilobytes: 18},
		12: {wakeups: 1600, writes: 220, kilobytes: 95},
	}
	sizes := []int{3}
	if *e2e.Long {
		sizes = append(sizes, 12)
	}
	for _, nodes := range sizes {
		limit := limits[nodes]
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			c := cluster.New(t)
			for _, s := range c.AddNodes(cluster.NodeSpecs(nodes)...) {
				s.Env = []string{"GOMAXPROCS=2"} // the numbers of workers and threads depend on it
				c.Launch(s)
			}
			c.Init()
			c.WaitReady(c.Servers...)
			cluster.Eventually(t, 2*time.Minute, "an idle window within the limits", func() error {
				got := measureIdleCost(t, c.Servers)
				if got.wakeups > limit.wakeups || got.writes > limit.writes || got.kilobytes > limit.kilobytes {
					return fmt.Errorf("wakeups, writes and KB are %.0f, want at most %.0f", got, limit)
				}
				e2e.Figure(t, "per node and second: %.0f wakeups, %.0f writes, %.1f KB", got.wakeups, got.writes,
					got.kilobytes)
				return nil
			})
		})
	}
}

func measureIdleCost(t *testing.T, servers []*cluster.Server) idleCost {
	read := func() (c idleCost) {
		for _, s := range servers {
			dir := fmt.Sprint("/proc/", s.PID())
			c.wakeups += sumProcField(t, dir+"/task/*/status", "voluntary_ctxt_switches")
			c.writes += sumProcField(t, dir+"/io", "syscw")
			c.kilobytes += sumProcField(t, dir+"/io", "wchar") / 1000
		}
		return c
	}
	began, before := time.Now(), read()
	time.Sleep(idleWindow)
	after := read()
	nodeSeconds := float64(len(servers)) * time.Since(began).Seconds()
	return idleCost{
		wakeups:   (after.wakeups - before.wakeups) / nodeSeconds,
		writes:    (after.writes - before.writes) / nodeSeconds,
		kilobytes: (after.kilobytes - before.kilobytes) / nodeSeconds,
	}
}

// sumProcField adds up a counter over the files of /proc that match a pattern.
func sumProcField(t *testing.T, pattern, field string) (sum float64) {
	t.Helper()
	files, _ := filepath.Glob(pattern) // the pattern is valid
	found := false
	for _, file := range files {
		text, _ := os.ReadFile(file) // a thread may have exited
		for line := range strings.Lines(string(text)) {
			if value, ok := strings.CutPrefix(line, field+":"); ok {
				n, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
				if err != nil {
					t.Fatal(err)
				}
				sum, found = sum+n, true
			}
		}
	}
	if !found {
		t.Fatalf("no %s in %s", field, pattern)
	}
	return sum
}
