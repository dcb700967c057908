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
	if share := stepsPerRead(newTurns()); share < 0.05 || share > 0.25 {
		t.Errorf("got %.2f steps of handshakes per read, want about an eighth", share)
	}
}

func stepsPerRead(turns *turns) float64 {
	const connections, totalReads = 400, 40_000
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
	return float64(steps.Load()) / totalReads
}
