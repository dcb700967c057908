package worker

import "testing"

func TestEveryReplicaReportsForcedRelease(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	s.waitLeader(1)
	s.client(1, 600_000).mustAcquire("x")
	reports, counted, times := 0, 0, map[int64]bool{}
	s.trace = func(_ *simNode, _ *Input, out *Output) {
		for _, l := range out.Losses {
			reports, times[l.Records(1)[0].UnixMs] = reports+1, true
			if l.Counted {
				counted++
			}
		}
	}
	s.forceRelease("x")
	s.run(1000 * milli)
	if reports != 3 || counted != 1 || len(times) != 1 || times[0] {
		t.Errorf("%d reports with the times %v, %d counted; want 3 with one time, 1 counted", reports, times, counted)
	}
}
