package connlimit

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
)

// On a saturated processor, neither handshakes nor established connections starve the others, however many there are.
func TestHandshakesGetTheirShare(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const connections, totalReads = 400, 40_000
	turns := newTurns()
	var reads, steps atomic.Int64
	var work sync.WaitGroup
	for range connections {
		work.Go(func() {
			for reads.Add(1) < totalReads {
				turns.countRead()
				runtime.Gosched()
			}
		})
		work.Go(func() {
			for ; reads.Load() < totalReads; steps.Add(1) {
				turns.await()
			}
		})
	}
	work.Wait()
	if got := steps.Load(); got < totalReads/20 || got > totalReads/4 {
		t.Errorf("got %d steps of handshakes for %d reads, want 5 to 25%%", got, totalReads)
	}
}
