// Package gctuner schedules the garbage collections of a latency-sensitive process.
//
// By default the runtime starts a collection just before the heap reaches its goal, and makes allocating goroutines
// assist if the collection falls behind. On a saturated machine, assisting can stall a Raft worker and delay its
// heartbeats. The tuner starts each collection halfway to the goal, so that the background workers have time to finish
// the collection.
package gctuner

import (
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
)

const (
	// minHeadroom keeps a small heap from being collected too often. A leader allocates it in about 10,000 pairs.
	minHeadroom = 32 << 20
	// maxExcess is how far the headroom may exceed the live heap.
	maxExcess = 512 << 20
	// minHeap is the runtime's minimum heap size, to which it also applies the GC percentage.
	minHeap = 4 << 20
	// pollInterval is how often the heap size is read. The runtime's own trigger covers faster growth.
	pollInterval = 200 * time.Millisecond
)

var once sync.Once

// Start tunes the collector for the life of the process, unless GOGC is set. GOMEMLIMIT still applies. Start is safe
// for concurrent use, and calls after the first have no effect.
func Start() {
	if os.Getenv("GOGC") == "" {
		once.Do(func() {
			go func() {
				for t := new(tuner); ; <-await.Next(pollInterval) {
					t.poll()
				}
			}()
		})
	}
}

type tuner struct {
	live    uint64 // heap bytes that survived the last collection
	trigger uint64 // heap bytes at which the next collection starts
}

func (t *tuner) poll() {
	s := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/total:bytes"}, {Name: "/memory/classes/heap/objects:bytes"},
	}
	metrics.Read(s)
	if live := max(s[0].Value.Uint64(), minHeap); live != t.live {
		growth := headroom(live, s[1].Value.Uint64())
		// The jitter keeps processes with the same state, such as replicas, from collecting at the same time.
		t.live, t.trigger = live, live+growth-rand.Uint64N(growth/5)
		debug.SetGCPercent(int(2 * growth * 100 / live))
	} else if s[2].Value.Uint64() >= t.trigger {
		runtime.GC()
	}
}

// headroom returns the bytes that may be allocated between two collections. The cost of a collection is
// proportional to the bytes scanned. Lock tables have no pointers and are not scanned, so a heap that
// consists mostly of them is cheap to collect and is not allowed to double.
func headroom(live, scanned uint64) uint64 {
	return max(minHeadroom, min(2*scanned, live+maxExcess), live/8)
}
