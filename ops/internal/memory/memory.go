// Package memory finds the memory limit of a server's process, passes the limit to the Go runtime, and measures how
// close the process is to the limit. docs/operate/operations.md describes the thresholds for users.
package memory

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	sysmemory "github.com/pbnjay/memory"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/ops/internal/cgroup"
)

// The pressure levels.
const (
	High     = placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH
	Critical = placementv1.MemoryPressure_MEMORY_PRESSURE_CRITICAL
)

// Thresholds, in percent of the limit.
const (
	criticalPercent = 70
	// highPercent is the use from which the largest accounts are rejected.
	highPercent = criticalPercent * share.Ratio / (share.Ratio + 1)
	// warningPercent is the use from which diagnosis warns. A cluster with one application rejects its locks from
	// highPercent on, so the warning must come earlier.
	warningPercent = 45
	// runtimePercent is the Go runtime's limit. The distance from criticalPercent is for garbage and for snapshots in
	// progress. The rest is for the kernel's buffers and, in a build with cgo, Pebble.
	runtimePercent = 80
	// hysteresisPercent is how far the use must fall below a threshold to end its level.
	hysteresisPercent = 5
	// stepPercent is how much may be allocated near the thresholds before a poll forces a collection.
	stepPercent = 3
)

// binaryBytes is the resident part of the executable, which the runtime does not count.
const binaryBytes = 32 << 20

const (
	pollInterval = 100 * time.Millisecond
	// recheckInterval is the longest time between two collections under pressure. An idle process would otherwise take
	// minutes to notice that memory was released.
	recheckInterval = 3 * time.Second
)

// Limit returns the memory limit in bytes and its source: the setting, unless it is 0, or else the lower of the
// cgroup's limit and the machine's memory. The limit is 0 if neither is known.
func Limit(settingMiB int, log *slog.Logger) (limit uint64, source string) {
	if settingMiB > 0 {
		return uint64(settingMiB) << 20, "memory_limit_mib"
	}
	self, err := cgroup.Self()
	if err != nil {
		log.Warn("cannot read the cgroup's memory limit; set memory_limit_mib if there is one", "error", err)
	}
	machine := sysmemory.TotalMemory() // 0 if unknown
	if limit := self.MemoryBytes(); limit < cmp.Or(machine, math.MaxUint64) {
		return limit, "cgroup"
	}
	return machine, "machine"
}

// Monitor measures the memory use of the process. It is safe for concurrent use.
type Monitor struct {
	log      *slog.Logger
	status   atomic.Pointer[placementv1.MemoryStatus]
	measured chan struct{}
	stop     context.CancelFunc
	work     sync.WaitGroup
}

// Start sets the Go runtime's memory limit, unless GOMEMLIMIT is set, and measures until Stop. With a limit of 0 there
// is never any pressure.
func Start(limit uint64, log *slog.Logger, reg prometheus.Registerer) *Monitor {
	ctx, stop := context.WithCancel(context.Background())
	m := &Monitor{log: log, measured: make(chan struct{}, 1), stop: stop}
	m.status.Store(&placementv1.MemoryStatus{LimitBytes: limit, FreeBytes: free(0, limit)})
	if limit > 0 && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(max(int64(limit/100*runtimePercent)-binaryBytes, binaryBytes))
	}
	reg.MustRegister(scrape.Func(func(to scrape.Metrics) {
		s := m.Status()
		to.Add("mortise_memory_limit_bytes", "Memory limit of the process.", s.LimitBytes)
		to.Add("mortise_memory_used_bytes", "Memory that the last garbage collection could not free.", s.UsedBytes)
		to.Add("mortise_memory_pressure", "1 while clients over their share get no new locks, 2 while no client does.",
			s.Pressure)
	}))
	m.work.Go(func() { m.run(ctx) })
	return m
}

// Stop ends the measurements.
func (m *Monitor) Stop() {
	m.stop()
	m.work.Wait()
}

// Status returns the latest measurement. The caller must not modify it.
func (m *Monitor) Status() *placementv1.MemoryStatus { return m.status.Load() }

// Measured returns a channel for one receiver. The channel is notified after each measurement that finds pressure, and
// after the measurement that ends the pressure.
func (m *Monitor) Measured() <-chan struct{} { return m.measured }

// Critical reports whether the pressure is Critical.
func (m *Monitor) Critical() bool { return m.Status().Pressure == Critical }

// Free returns the bytes that may still be used before the pressure is Critical. It is negative beyond that.
func (m *Monitor) Free() int64 { return m.Status().FreeBytes }

func free(used, limit uint64) int64 {
	if limit == 0 {
		return math.MaxInt64 / (2 * share.Ratio)
	}
	return int64(limit/100*criticalPercent) - int64(used)
}

// run measures after garbage collections as well as at each poll, because only a collection tells garbage from growth.
// Near the limit, a busy process collects several times between two polls.
func (m *Monitor) run(ctx context.Context) {
	due := make(chan struct{}, 1)
	notifyOfCollections(ctx, due)
	m.work.Go(func() { m.poll(ctx, due) })
	for ok := true; ok; ok = await.Receive(ctx, due) {
		m.update()
	}
}

// poll requests a measurement periodically, and first forces a collection if the last result may be too old to decide
// the level. poll has its own goroutine, because a forced collection first waits for the collection in progress, whose
// result must not be delayed.
func (m *Monitor) poll(ctx context.Context, due chan<- struct{}) {
	forcedAt := time.Now()
	await.Every(ctx, pollInterval, func() {
		s := m.Status()
		limit := s.LimitBytes
		used, recent := measure()
		if limit > 0 && used+recent >= limit/100*highPercent && recent >= limit/100*stepPercent ||
			s.Pressure != 0 && time.Since(forcedAt) >= recheckInterval {
			runtime.GC()
			forcedAt = time.Now()
		}
		await.Notify(due)
	})
}

// notifyOfCollections notifies a channel after garbage collections, until ctx ends. It can miss a collection that
// starts before the previous collection has been notified.
func notifyOfCollections(ctx context.Context, collected chan<- struct{}) {
	// The runtime never batches an object that contains a pointer with other objects, so the next collection frees it.
	runtime.AddCleanup(new(*byte), func(struct{}) {
		if ctx.Err() == nil {
			notifyOfCollections(ctx, collected)
			await.Notify(collected)
		}
	}, struct{}{})
}

// update publishes the result of the last collection.
func (m *Monitor) update() {
	old := m.Status()
	limit := old.LimitBytes
	used, _ := measure()
	s := &placementv1.MemoryStatus{LimitBytes: limit, UsedBytes: used, FreeBytes: free(used, limit)}
	s.Pressure, s.NearLimit = pressure(old.Pressure, used, limit), limit > 0 && used*100 >= limit*warningPercent
	m.status.Store(s)
	if s.Pressure != 0 || old.Pressure != 0 {
		await.Notify(m.measured)
	}
	if s.Pressure != old.Pressure {
		m.logChange(s)
	}
}

func (m *Monitor) logChange(s *placementv1.MemoryStatus) {
	log := m.log.With("used_mib", s.UsedBytes>>20, "limit_mib", s.LimitBytes>>20)
	switch s.Pressure {
	case Critical:
		log.Error("memory is nearly exhausted: new locks are rejected")
	case High:
		log.Warn("memory is low: a node rejects the new locks of clients that have more than their share")
	default:
		log.Info("memory is available again; accepting new locks")
	}
}

// measure returns the bytes that were in use after the last collection, and the bytes of objects allocated since then.
func measure() (used, recent uint64) {
	s := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"}, {Name: "/memory/classes/metadata/other:bytes"},
		{Name: "/memory/classes/metadata/mspan/inuse:bytes"}, {Name: "/memory/classes/other:bytes"},
	}
	metrics.Read(s)
	live := s[0].Value.Uint64()
	used = binaryBytes + live
	for _, overhead := range s[2:] {
		used += overhead.Value.Uint64()
	}
	return used, max(s[1].Value.Uint64(), live) - live
}

// pressure returns the level for a measurement, given the previous level.
func pressure(previous placementv1.MemoryPressure, used, limit uint64) placementv1.MemoryPressure {
	reached := func(level placementv1.MemoryPressure, percent uint64) bool {
		if previous >= level {
			percent -= hysteresisPercent
		}
		return limit > 0 && used*100 >= limit*percent
	}
	switch {
	case reached(Critical, criticalPercent):
		return Critical
	case reached(High, highPercent):
		return High
	}
	return 0
}
