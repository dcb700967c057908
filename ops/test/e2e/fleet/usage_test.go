//go:build system

package fleet

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// usageMonitor samples CPU time and resident memory from /proc, which works even if a process is unresponsive.
type usageMonitor struct {
	mu  sync.Mutex
	rss map[*cluster.Server][]rssSample
}

type rssSample struct {
	at    time.Time
	bytes int
}

// monitorUsage prints the usage of each server, and of the load processes together, until the test ends.
func monitorUsage(t *testing.T, servers []*cluster.Server, load []*exec.Cmd) *usageMonitor {
	m := &usageMonitor{rss: map[*cluster.Server][]rssSample{}}
	start, last := time.Now(), time.Now()
	cpuByPID := map[int]time.Duration{}
	sample := func() string {
		now := time.Now()
		line := fmt.Sprintf("usage %v:", now.Sub(start).Round(time.Second))
		add := func(name string, pids ...int) (totalRSS int) {
			var cores float64
			for _, pid := range pids {
				cpu, rss := e2e.ProcessUsage(pid)
				cores += max(0, cpu-cpuByPID[pid]).Seconds() / now.Sub(last).Seconds()
				cpuByPID[pid] = cpu
				totalRSS += rss
			}
			line += fmt.Sprintf("  %s %.2f cores %d MiB", name, cores, totalRSS>>20)
			return totalRSS
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		for _, s := range servers {
			m.rss[s] = append(m.rss[s], rssSample{now, add(s.Name, s.PID())})
		}
		var pids []int
		for _, cmd := range load {
			pids = append(pids, cmd.Process.Pid)
		}
		add("load", pids...)
		last = now
		return line
	}
	sample()
	repeatDuringTest(t, 5*time.Second, func() { fmt.Println(sample()) })
	return m
}

// peakRSS returns the largest sample, in bytes, that was taken before the given time.
func (m *usageMonitor) peakRSS(s *cluster.Server, before time.Time) (peak int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, sample := range m.rss[s] {
		if sample.at.Before(before) {
			peak = max(peak, sample.bytes)
		}
	}
	return peak
}

// acceptedConnections returns the number of TCP connections that all processes of the machine have accepted, including
// those that have been closed since.
func acceptedConnections(t *testing.T) int {
	var rows [][]string // the names of the counters, and their values
	for line := range strings.Lines(string(e2e.Must(os.ReadFile("/proc/net/snmp"))(t))) {
		if strings.HasPrefix(line, "Tcp:") {
			rows = append(rows, strings.Fields(line))
		}
	}
	return e2e.Must(strconv.Atoi(rows[1][slices.Index(rows[0], "PassiveOpens")]))(t)
}

// collectProfiles saves consecutive CPU and heap profiles of a node, named by their start, and finally its log.
func collectProfiles(t *testing.T, s *cluster.Server, addr, dir string) {
	start := time.Now()
	save := func(name string, content []byte) {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o644); err != nil {
			t.Error(err)
		}
	}
	fetch := func(kind, path string) {
		name := fmt.Sprintf("%s-%04.0fs.%s.pprof", s.Name, time.Since(start).Seconds(), kind)
		// An error is expected while the node is down.
		if b, err := e2e.HTTPGet(t.Context(), "http://"+addr+"/debug/pprof/"+path); err == nil {
			save(name, b)
		}
	}
	repeatDuringTest(t, time.Second, func() {
		fetch("cpu", "profile?seconds=19")
		fetch("heap", "heap")
	})
	t.Cleanup(func() { save(s.Name+".log", []byte(cluster.Tail(s.Proc.Log, 64<<20))) })
}

// repeatDuringTest calls fn in the background, with a delay before each call, until the test ends.
func repeatDuringTest(t *testing.T, delay time.Duration, fn func()) {
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for e2e.Pause(t.Context(), delay); t.Context().Err() == nil; e2e.Pause(t.Context(), delay) {
			fn()
		}
	})
}
