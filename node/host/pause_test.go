package host

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
)

func TestLongStepIsNoPause(t *testing.T) {
	var p pauseDetector
	var now worker.Time
	after := func(d time.Duration) time.Duration {
		now += worker.Time(d)
		_, total := p.read(func() worker.Time { return now })
		return total
	}
	for range 30 { // the ticker runs during a step of 3 s
		after(tickEvery)
	}
	if total := after(0); total != 0 {
		t.Errorf("a long step counted as a pause of %v", total)
	}
	if first, second := after(3*time.Second), after(0); first != 3*time.Second-tickEvery || second != first {
		t.Errorf("a pause of 3s: the first reader got %v, the second %v", first, second)
	}
}
