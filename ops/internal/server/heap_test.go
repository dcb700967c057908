package server

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

// TestHeapRoom: small heaps are collected rarely, large ones as always, and each
// collection looks anew.
func TestHeapRoom(t *testing.T) {
	for live, want := range map[uint64]int{0: 3200, 32 << 20: 400, 128 << 20: 100, 4 << 30: 100} {
		if got := gcPercent(live, live); got != want {
			t.Errorf("a heap of %d MiB may grow by %d%%, want %d%%", live>>20, got, want)
		}
	}
	if got := gcPercent(4<<30, 1<<20); got != 25 {
		t.Errorf("a large heap without pointers may grow by %d%%, want 25%%", got)
	}
	t.Setenv("GOGC", "")
	giveHeapRoom()
	percent := func() int {
		p := debug.SetGCPercent(100)
		debug.SetGCPercent(p)
		return p
	}
	within := func(what string, ok func(int) bool) {
		t.Helper()
		for end := time.Now().Add(10 * time.Second); !ok(percent()); runtime.Gosched() {
			if time.Now().After(end) {
				t.Fatalf("%s: the heap may grow by %d%%", what, percent())
			}
			runtime.GC()
		}
	}
	within("small", func(p int) bool { return p > 300 })
	large := make([]byte, heapRoom)
	within("large", func(p int) bool { return p <= 110 })
	runtime.KeepAlive(large)
	within("small again", func(p int) bool { return p > 300 })
}
