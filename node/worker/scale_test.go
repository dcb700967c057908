package worker

import (
	"encoding/binary"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// TestSlowSnapshot: a snapshot takes far longer than the log's kept tail
// reaches back, and the load goes on. The follower goes on from that snapshot:
// truncation waits for it, else each would be out of date on its arrival (T43).
func TestSlowSnapshot(t *testing.T) {
	s := newSim(t, 61, 3, 1, func(s *sim) {
		s.policy = SnapshotPolicy{Entries: 20, KeepEntries: 2}
		s.snapshotTravel = 5 * second
	})
	n := s.waitLeader(1)
	away := s.nodes[int(n.id)%3]
	away.crash()
	c := s.client(1, 600_000)
	load := func(d Time) {
		for end := s.now + d; s.now < end; {
			c.seq++
			name := s.nameIn(1, int(c.seq))
			c.release(c.seq, name, s.do(1, c.stream, c.acquireReq(c.seq, name, 0)).GetAcquire().GetGranted().GetToken())
		}
	}
	load(2 * second)
	away.start()
	load(20 * second)
	lead, _ := n.w.Status(1)
	follower, _ := away.w.Status(1)
	if behind := lead.Applied - follower.Applied; behind > 100 {
		t.Errorf("after 20 s the follower is %d entries behind", behind)
	}
	if k := away.w.Counters().SnapshotsInstalled; k != 1 {
		t.Errorf("%d snapshots were installed, want 1", k)
	}
	s.checkReplicas()
}

// crowd registers n sessions in one go, each with one hold, and returns their
// registrations in no order.
func (s *sim) crowd(id shard.ID, n int, ttlMS uint64) {
	s.t.Helper()
	lead := s.waitLeader(id)
	const stream = 1 << 40
	answered := func(ids []uint64) []*nodev1.Response {
		all := make([]*nodev1.Response, len(ids))
		s.until(30*second, "the answers", func() bool {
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
			var session [16]byte
			binary.BigEndian.PutUint64(session[:], uint64(left-i))
			ids[i] = s.send(lead, stream, id, &nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
				SessionId: session[:], Client: "crowd", TtlMs: ttlMS, StreamGen: 1}}})
		}
		registered := answered(ids)
		for i := range ids {
			ids[i] = s.send(lead, stream, id, &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
				Header: &nodev1.SessionHeader{Registration: registered[i].GetRegister().GetRegistration(), StreamGen: 1},
				Id:     &nodev1.AcquireId{Seq: 1}, Name: s.nameIn(id, left-i), Mode: lockv1.Mode_MODE_EXCLUSIVE}}})
		}
		for _, r := range answered(ids) {
			if r.GetAcquire().GetGranted() == nil {
				s.t.Fatalf("a session of the crowd was told %v", r)
			}
		}
		left -= part
	}
}

// TestCrowdDies: ten thousand sessions miss their deadline in one moment. They
// are ended in entries of bounded size, one after the other, and those who live
// wait for one entry, never for the crowd (T29).
func TestCrowdDies(t *testing.T) {
	const crowd = 10_000
	s := newSim(t, 62, 3, 1, func(s *sim) { s.limits = Limits{ExpirePerEntry: 100} })
	c := s.client(1, 600_000)
	s.crowd(1, crowd, 20_000)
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
					t.Errorf("an entry ends %d sessions, 100 are allowed", expiries)
				}
			}
		}
	}
	sessions := func() int { st, _ := n.w.Status(1); return st.Sessions }
	var calm, worst, begun, over Time
	for i := range 30_000 {
		start, before := s.now, sessions()
		c.release(c.seq, "alive", c.mustAcquire("alive"))
		took := s.now - start
		switch after := sessions(); {
		case after == before && begun == 0:
			calm = max(calm, took)
		case begun == 0:
			begun = start
			fallthrough
		default:
			worst = max(worst, took)
		}
		if sessions() == 1 {
			over = s.now
			t.Logf("%d sessions ended within %d ms; a pair took at most %d ms, before %d ms; %d pairs", crowd, (over-begun)/milli, worst/milli, calm/milli, i)
			break
		}
	}
	if over == 0 || over-begun > 2*second {
		t.Errorf("the crowd was not ended within 2 s, from %d on to %d", begun, over)
	}
	if worst > 2*calm+5*milli {
		t.Errorf("a pair took %d ms while the crowd ended, at most %d ms before", worst/milli, calm/milli)
	}
}

// BenchmarkTakeOffice is what a new leader does before it serves: a full TTL for
// every registration, here for as many as a shard may have.
func BenchmarkTakeOffice(b *testing.B) {
	s := newSim(b, 63, 1, 1)
	s.crowd(1, int(200_000), 600_000)
	r := s.waitLeader(1).w.byShard[1]
	for b.Loop() {
		r.becomeReady()
	}
}
