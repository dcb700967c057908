package server

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
)

// heapRoom is how much a process may allocate, at least, between two collections of
// garbage. By itself Go collects whenever the heap has doubled. A server of some ten
// MiB would do so every few seconds, each time with all processors, and that is what
// its slowest answers would wait for.
const heapRoom = 128 << 20

// giveHeapRoom applies heapRoom to this process, unless GOGC is set. GOMEMLIMIT goes on
// to be obeyed. Collections of heaps that are larger than heapRoom stay as they are.
var giveHeapRoom = sync.OnceFunc(func() {
	if os.Getenv("GOGC") != "" {
		return
	}
	type cycle [1]*int // with a pointer: finalizers of the smallest objects without one never run
	var collected func(*cycle)
	collected = func(c *cycle) {
		debug.SetGCPercent(gcPercent(liveHeap()))
		runtime.SetFinalizer(c, collected)
	}
	collected(new(cycle))
})

// liveHeap is what the last collection left, in bytes.
func liveHeap() uint64 {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	return live[0].Value.Uint64()
}

// gcPercent is how much a heap may grow before the next collection. The runtime also applies the percentage to its
// minimum heap of 4 MiB, so a smaller divisor would exceed heapRoom.
func gcPercent(live uint64) int { return int(max(100, heapRoom*100/max(live, 4<<20))) }
