package disk

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// Latency quantiles cover the last latencySamples syncs within latencyWindow.
	latencyWindow  = time.Minute
	latencySamples = 4096
	// usageMaxAge is the age at which reading the cached disk usage triggers a refresh.
	usageMaxAge = time.Second
)

// Stats describes the store's activity and size.
type Stats struct {
	// Syncs counts the synced batches since Open.
	Syncs uint64
	// P50 and P99 are latency quantiles of up to 4,096 syncs of the last minute, or 0 if there were none. They are
	// for the node's status; metrics use Options.ObserveSync, because quantiles cannot be aggregated.
	P50, P99 time.Duration
	// SlowOps counts completed file operations that took at least Options.SlowThreshold.
	SlowOps uint64
	// DiskUsage is the size of the store's files in bytes.
	DiskUsage uint64
}

// syncHistory is a ring buffer of recent syncs.
type syncHistory struct {
	count   atomic.Uint64
	mu      sync.Mutex
	samples [latencySamples]syncSample
	started time.Time // of the sync in progress, if any
	reset   time.Time // the last call of ResetLatencies
}

type syncSample struct {
	start   time.Time
	latency time.Duration
}

func (h *syncHistory) begin() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.started = time.Now()
}

// end records the sync in progress, and returns its latency.
func (h *syncHistory) end() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := syncSample{h.started, time.Since(h.started)}
	h.samples[h.count.Add(1)%latencySamples], h.started = s, time.Time{}
	return s.latency
}

// since returns the latencies of the recorded syncs that started after t, and after the last reset.
func (h *syncHistory) since(t time.Time) (latencies []time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range &h.samples {
		if s.start.After(t) && s.start.After(h.reset) {
			latencies = append(latencies, s.latency)
		}
	}
	return latencies
}

// Stats returns the current statistics without blocking on the disk.
func (s *Store) Stats() Stats {
	st := Stats{Syncs: s.syncs.count.Load(), SlowOps: s.stalls.slowOps.Load(), DiskUsage: s.cachedUsage().used}
	if all := s.syncs.since(time.Now().Add(-latencyWindow)); len(all) > 0 {
		slices.Sort(all)
		st.P50, st.P99 = all[len(all)/2], all[len(all)*99/100]
	}
	return st
}

// ResetLatencies excludes the syncs that have started so far from the quantiles of Stats.
func (s *Store) ResetLatencies() {
	h := &s.syncs
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reset = time.Now()
}

// SyncLatency returns the time that a sync currently takes: the age of the one in progress or, if that is more, the
// latency of the previous one, unless it ended over a second ago.
func (s *Store) SyncLatency() (latency time.Duration) {
	h := &s.syncs
	h.mu.Lock()
	defer h.mu.Unlock()
	if last := h.samples[h.count.Load()%latencySamples]; time.Since(last.start.Add(last.latency)) < time.Second {
		latency = last.latency
	}
	if !h.started.IsZero() {
		latency = max(latency, time.Since(h.started))
	}
	return latency
}

// usageCache caches the disk usage. Both statfs and Pebble's metrics can block on a stalled disk, so it is
// refreshed in the background.
type usageCache struct {
	mu        sync.Mutex
	at        time.Time // start of the last refresh
	measuring bool
	measured
}

type measured struct {
	used uint64 // size of the store's files
	disk vfs.DiskUsage
	err  error // error from GetDiskUsage
}

// cachedUsage returns the last measurement, and starts a refresh if it is stale.
func (s *Store) cachedUsage() measured {
	z := &s.usage
	z.mu.Lock()
	defer z.mu.Unlock()
	if now := time.Now(); !z.measuring && now.Sub(z.at) >= usageMaxAge && s.Failed() == nil {
		z.at, z.measuring = now, true
		go s.refreshUsage()
	}
	return z.measured
}

// refreshUsage measures the disk usage. It may block on the disk.
func (s *Store) refreshUsage() {
	var m measured
	m.disk, m.err = s.timed.GetDiskUsage(s.opts.Dir)
	// The lock is unavailable once Pebble is closed.
	if s.closeMu.TryRLock() {
		m.used = s.db.Metrics().DiskSpaceUsage()
		s.closeMu.RUnlock()
	}
	z := &s.usage
	z.mu.Lock()
	defer z.mu.Unlock()
	z.measured, z.measuring = m, false
	if z.at.IsZero() {
		z.at = time.Now()
	}
}

// DiskFree returns the cached number of bytes available in the data directory, without blocking. A call
// refreshes the cache in the background if it is older than a second.
func (s *Store) DiskFree() (uint64, error) {
	m := s.cachedUsage()
	return m.disk.AvailBytes, m.err
}

// LowOnSpace reports whether less than Options.LowSpace is free; it is false if the free space is unknown.
// The node should then reject new work but still apply releases and expiries.
func (s *Store) LowOnSpace() bool {
	free, err := s.DiskFree()
	return err == nil && free < s.opts.LowSpace
}
