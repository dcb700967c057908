package disk

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// statWindow is how far back sync latencies are looked at, in statSlots
	// slots of up to statSamples samples each.
	statWindow  = time.Minute
	statSlots   = 12
	statSamples = 256
	// measureEvery is how old sizes are when somebody asks for them before they
	// are measured again.
	measureEvery = time.Second
)

// Stats are figures for metrics.
type Stats struct {
	// Syncs since Open, and the latency of those of the last minute, from handing
	// the batch to Pebble to the return of the sync. 0 when there were none.
	Syncs    uint64
	P50, P99 time.Duration
	// Steps written since Open, and BytesWritten to the WAL.
	Steps, BytesWritten uint64
	// Queued is how many steps wait for the writer.
	Queued int
	// Waiting is how long the oldest step in the sync under way has waited for
	// durability, 0 when none waits: it tells a stalled disk.
	Waiting time.Duration
	// SlowOps counts finished file operations longer than Options.SlowDisk, Stalls how
	// often Pebble made writes wait for background work.
	SlowOps, Stalls uint64
	// DiskUsage is the size of the store's files in bytes.
	DiskUsage uint64
}

type stats struct {
	seq     uint64 // last batch; the writer's
	steps   atomic.Uint64
	bytes   atomic.Uint64
	stalls  atomic.Uint64
	start   time.Time
	waiting atomic.Int64 // when the oldest step in flight came, ns after start, +1; 0: none

	mu    sync.Mutex
	syncs uint64
	slots [statSlots]slot
}

// slot holds a reservoir of the samples of one twelfth of the window.
type slot struct {
	number  int64
	n       int
	samples []time.Duration
}

const slotLen = statWindow / statSlots

func (s *stats) synced(d time.Duration) {
	number := time.Now().UnixNano() / int64(slotLen)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.syncs++
	sl := &s.slots[number%statSlots]
	if sl.number != number {
		*sl = slot{number: number, samples: sl.samples[:0]}
	}
	sl.n++
	if len(sl.samples) < statSamples {
		sl.samples = append(sl.samples, d)
		return
	}
	// Every sample of the slot ends up here with about the same chance; a
	// multiplicative hash of the count is random enough for that.
	if i := int(uint64(sl.n) * 0x9e3779b97f4a7c15 >> 33 % uint64(sl.n)); i < statSamples {
		sl.samples[i] = d
	}
}

func (s *stats) syncCount() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.syncs
}

func (s *stats) latency() (syncs uint64, p50, p99 time.Duration) {
	now := time.Now().UnixNano() / int64(slotLen)
	s.mu.Lock()
	var all []time.Duration
	for i := range s.slots {
		if sl := &s.slots[i]; now-sl.number < statSlots {
			all = append(all, sl.samples...)
		}
	}
	syncs = s.syncs
	s.mu.Unlock()
	if len(all) == 0 {
		return syncs, 0, 0
	}
	slices.Sort(all)
	return syncs, all[len(all)/2], all[len(all)*99/100]
}

// Stats returns the figures. It waits for no disk.
func (s *Store) Stats() Stats {
	st := Stats{Steps: s.stats.steps.Load(), BytesWritten: s.stats.bytes.Load(), SlowOps: s.patience.slows.Load(), Stalls: s.stats.stalls.Load()}
	st.Syncs, st.P50, st.P99 = s.stats.latency()
	if at := s.stats.waiting.Load(); at != 0 {
		st.Waiting = max(0, time.Since(s.stats.start.Add(time.Duration(at))))
	}
	s.mu.Lock()
	st.Queued = len(s.queue)
	s.mu.Unlock()
	st.DiskUsage = s.measured().used
	return st
}

// sizes are what the disk and Pebble last said. Asking either may wait for
// the disk (Pebble waits for a write of its MANIFEST), so one goroutine does it
// and nobody waits for that.
type sizes struct {
	mu        sync.Mutex
	at        time.Time // of the last measurement that was begun
	measuring bool
	measured
}

type measured struct {
	used uint64 // by the store
	disk vfs.DiskUsage
	err  error // instead of disk
}

// measured returns the present sizes, and has them measured again when they
// are old.
func (s *Store) measured() measured {
	z := &s.sizes
	z.mu.Lock()
	defer z.mu.Unlock()
	if now := time.Now(); !z.measuring && now.Sub(z.at) >= measureEvery && s.Failed() == nil {
		z.at, z.measuring = now, true
		go s.measure()
	}
	return z.measured
}

// measure waits for the disk.
func (s *Store) measure() {
	var m measured
	m.disk, m.err = s.timed.GetDiskUsage(s.opts.Dir)
	// Close holds dbGone to the end.
	if s.dbGone.TryRLock() {
		m.used = s.db.Metrics().DiskSpaceUsage()
		s.dbGone.RUnlock()
	}
	z := &s.sizes
	z.mu.Lock()
	defer z.mu.Unlock()
	z.measured, z.measuring = m, false
	if z.at.IsZero() {
		z.at = time.Now()
	}
}

// DiskFree returns the bytes that this process may still write to the disk of
// the data directory, as of a second or two ago if somebody asks that often;
// while the disk does not answer, what it last said. It never waits.
func (s *Store) DiskFree() (uint64, error) {
	m := s.measured()
	return m.disk.AvailBytes, m.err
}

// LowOnSpace tells whether less than Options.LowSpace is free: new work should
// be rejected, while releases and expiries still go on. When the file system
// does not tell, it is false.
func (s *Store) LowOnSpace() bool {
	free, err := s.DiskFree()
	return err == nil && free < s.opts.LowSpace
}
