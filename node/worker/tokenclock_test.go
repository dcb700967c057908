package worker

import (
	"testing"
	"time"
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
