package gctuner

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestHeadroom(t *testing.T) {
	for _, c := range []struct{ live, scanned, want uint64 }{ // MiB
		{4, 4, 32}, {400, 10, 50}, {400, 100, 200}, {400, 400, 800}, {4000, 4000, 4512}, {4000, 10, 500},
	} {
		if got := headroom(c.live<<20, c.scanned<<20) >> 20; got != c.want {
			t.Errorf("headroom(%d, %d) = %d, want %d", c.live, c.scanned, got, c.want)
		}
	}
}

var garbage []byte

func TestCollectsBeforeTheRuntime(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	var tuner tuner
	for range 75 {
		tuner.poll()
		garbage = make([]byte, 1<<20)
	}
	runtime.ReadMemStats(&after)
	if all, forced := after.NumGC-before.NumGC, after.NumForcedGC-before.NumForcedGC; all != 2 || forced != 2 {
		t.Errorf("got %d collections, %d of them by the tuner, want 2 and 2", all, forced)
	}
}
