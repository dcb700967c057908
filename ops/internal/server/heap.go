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
// to be obeyed.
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

// liveHeap returns the bytes that the last collection left, and the bytes that it had to scan.
func liveHeap() (live, scanned uint64) {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/total:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64(), s[1].Value.Uint64()
}

// gcPercent is how much a heap may grow before the next collection. A collection costs in proportion to the scanned
// bytes, and lock tables have no pointers, so a heap that consists of them need not double. The runtime also applies
// the percentage to its minimum heap of 4 MiB, so a smaller divisor would exceed heapRoom.
func gcPercent(live, scanned uint64) int {
	return int(max(heapRoom, min(2*scanned, live), live/4) * 100 / max(live, 4<<20))
}
