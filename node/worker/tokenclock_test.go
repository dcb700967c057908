package worker

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/shard"
)

func TestPeerClockIsLowerBound(t *testing.T) {
	const year = int64(365 * 24 * time.Hour / time.Millisecond)
	clocks := make(peerClocks)
	for _, step := range []struct {
		name         string
		now          Time
		report, want int64
	}{
		{"first report", 0, 50_000, 50_000},
		{"a build that reports nothing", second, 0, 50_980},
		{"a report that has waited during a pause", 5 * second, 50_100, 54_900},
		{"a fresh report", 5 * second, 55_000, 55_000},
		{"a step ahead", 6 * second, year, year},
		{"its correction", 7 * second, 57_000, 57_000},
	} {
		clocks.observe(2, step.report, step.now)
		if got := clocks[2].read(step.now); got != step.want {
			t.Errorf("%s: got %d, want %d", step.name, got, step.want)
		}
	}
}

// The clock of a sole voter sets the counter only of a shard that has names, or is about to get them.
func TestSoleVoterRaisesCounterOnlyForNames(t *testing.T) {
	s := newSim(t, 83, 1, 1)
	w := s.waitLeader(1).w
	r := w.byShard[1]
	r.setAssignment(&shard.Migration{ID: 1})
	r.Wake()
	s.until(second, "the shard to give up its names", func() bool { return len(r.m.Selectors()) == 0 })

	w.clusterVersion, w.in = 2, &Input{WallMS: 1_800_000_000_000}
	for _, owns := range [][]shard.Selector{nil, {{HashLast: 1}}} {
		r.setAssignment(&shard.Migration{ID: 2, Owns: owns})
		if _, raised := r.leader.proposer.raiseToken(); raised != (owns != nil) {
			t.Errorf("with the assignment %v, raised is %t", owns, raised)
		}
	}
}
