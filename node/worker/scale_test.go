package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// registerMany registers n sessions with one hold each.
func (s *sim) registerMany(id shard.ID, n int, ttlMS uint64) {
	s.t.Helper()
	lead := s.waitLeader(id)
	await := func(ids []uint64) []*nodev1.Response {
		all := make([]*nodev1.Response, len(ids))
		s.until(30*second, "the responses", func() bool {
			for i, id := range ids {
				if len(s.responses[id]) == 0 {
					return false
				}
				all[i] = s.responses[id][0]
			}
			return true
		})
		return all
	}
	for left := n; left > 0; {
		part := min(left, 4096)
		ids := make([]uint64, part)
		for i := range ids {
			c := s.session("count", ttlMS)
			ids[i] = s.send(lead, 1<<40, id, c.next(s.nameIn(id, left-i)))
		}
		for _, r := range await(ids) {
			if r.GetAcquire().GetGranted() == nil {
				s.t.Fatalf("acquire got %v, want a grant", r)
			}
		}
		left -= part
	}
}

// Ten thousand sessions expire at once. The expiries are spread over bounded entries, so live sessions see
// little extra latency.
func TestMassExpiry(t *testing.T) {
	const count = 10_000
	s := newSim(t, 62, 3, 1, func(s *sim) { s.limits = Limits{ExpirePerEntry: 100} })
	c := s.client(1, 600_000)
	s.registerMany(1, count, 20_000)
	n := s.waitLeader(1)
	s.trace = func(_ *simNode, _ *Input, out *Output) {
		for i := range out.Appends {
			for _, e := range out.Appends[i].Entries {
				expiries := 0
				if b, err := shard.DecodeBatch(e.GetData()); err == nil {
					for j := range b.Commands {
						if b.Commands[j].Kind == shard.KindExpire {
							expiries++
						}
					}
				}
				if expiries > 100 {
					t.Errorf("an entry expires %d sessions, want at most 100", expiries)
				}
			}
		}
	}
	sessions := func() int { st, _ := n.w.Status(1); return st.Sessions }
	var baseline, worst, begun, over Time
	for i := range 30_000 {
		start, before := s.now, sessions()
		c.release(c.seq, "alive", c.mustAcquire("alive"))
		took := s.now - start
		switch after := sessions(); {
		case after == before && begun == 0:
			baseline = max(baseline, took)
		case begun == 0:
			begun = start
			fallthrough
		default:
			worst = max(worst, took)
		}
		if sessions() == 1 {
			over = s.now
			t.Logf("%d sessions ended within %d ms; a pair took at most %d ms, before %d ms; %d pairs",
				count, (over-begun)/milli, worst/milli, baseline/milli, i)
			break
		}
	}
	if over == 0 || over-begun > 2*second {
		t.Errorf("expiries lasted from %d to %d, want at most 2 s", begun, over)
	}
	if worst > 2*baseline+5*milli {
		t.Errorf("a pair took %d ms during the expiries and at most %d ms before", worst/milli, baseline/milli)
	}
}

// BenchmarkBuildLeaseTable measures a new leader's start-up work at the maximum number of registrations.
func BenchmarkBuildLeaseTable(b *testing.B) {
	s := newSim(b, 63, 1, 1)
	s.registerMany(1, int(200_000), 600_000)
	r := s.waitLeader(1).w.byShard[1]
	for b.Loop() {
		r.leader.leases.start()
	}
}
