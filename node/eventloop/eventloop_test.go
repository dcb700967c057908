package eventloop

import (
	"reflect"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
)

func TestRouteDividesBeats(t *testing.T) {
	m := worker.RaftMessage{Peer: 7, Beats: []worker.Beat{{Shard: 1}, {Shard: 3}, {Shard: 4}}}
	got := map[int]worker.RaftMessage{}
	Route(&m, 3, func(i int, m worker.RaftMessage) { got[i] = m })
	want := map[int]worker.RaftMessage{
		0: {Peer: 7, Beats: []worker.Beat{{Shard: 3}}}, 1: {Peer: 7, Beats: []worker.Beat{{Shard: 1}, {Shard: 4}}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestLongStepIsNoPause(t *testing.T) {
	var p PauseDetector
	var now worker.Time
	after := func(d time.Duration) time.Duration {
		now += worker.Time(d)
		return p.Observe(now)
	}
	for range 30 { // the ticker runs during a step of 3 s
		after(TickInterval)
	}
	if total := after(0); total != 0 {
		t.Errorf("a long step counted as a pause of %v", total)
	}
	if first, second := after(3*time.Second), after(0); first != 3*time.Second-TickInterval || second != first {
		t.Errorf("a pause of 3s: the first reader got %v, the second %v", first, second)
	}
}

func TestRepeatedPauses(t *testing.T) {
	var p PauseDetector
	now := time.Second
	p.Observe(now)
	for i, c := range []struct {
		run, pause time.Duration
		counts     bool
	}{
		{0, 600 * time.Millisecond, true},
		{TickInterval, 600 * time.Millisecond, false},
		{pauseSpacing - TickInterval, time.Second, false},
		{TickInterval, time.Minute, true},
		{pauseSpacing, time.Second, true},
	} {
		for end := now + c.run; now < end; p.Observe(now) {
			now += TickInterval
		}
		before := p.Observe(now)
		now += c.pause
		if got := p.Observe(now) - before; (got > 0) != c.counts {
			t.Errorf("pause %d of %v counted as %v", i, c.pause, got)
		}
		if p.Count() != uint64(i+1) {
			t.Errorf("got a count of %d after pause %d", p.Count(), i)
		}
	}
}
