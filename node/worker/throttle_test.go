package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// Acquires that can only enqueue share entries. Try-locks and acquires that could be granted are not delayed.
func TestEnqueueOnlyAcquiresAreBatched(t *testing.T) {
	s := newSim(t, 35, 3, 1)
	n := s.waitLeader(1)
	name := s.nameIn(1, 0)
	holder, c := s.client(1, 60_000), s.client(1, 60_000)
	holder.mustAcquire(name)
	request := func(waitMS uint64) uint64 {
		c.seq++
		return s.send(n, c.stream, 1, c.acquireReq(c.seq, name, waitMS))
	}
	proposals := func() uint64 { return n.w.Counters().Proposals }
	s.run(100 * milli)

	before := proposals()
	var ids []uint64
	for range 40 {
		ids = append(ids, request(30_000))
		s.run(milli)
	}
	s.run(10 * milli)
	if got := proposals() - before; got == 0 || got > 10 {
		t.Errorf("%d entries for 40 acquires that joined a queue within 40 ms", got)
	}
	for i, id := range ids {
		if w := s.responses[id]; len(w) != 1 || w[0].GetAcquire().GetWaiting().GetPosition() != uint64(i) {
			t.Fatalf("acquire %d got %v", i, w)
		}
	}

	before = proposals()
	if request(0); n.w.byShard[1].leader.proposer.pendingCommands != 0 {
		t.Fatal("commands are still pending")
	}
	s.run(milli)
	if proposals() == before {
		t.Error("a try-lock was delayed")
	}

	// An acquire of a lock whose release is in flight must not be delayed.
	other := s.nameIn(1, 1)
	token := holder.mustAcquire(other)
	name = other
	s.run(100 * milli)
	s.send(n, holder.stream, 1, &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{
		Header: &nodev1.SessionHeader{Registration: holder.reg, StreamGen: holder.streamGen},
		Id:     &nodev1.AcquireId{Seq: holder.seq}, Name: other, Token: token}}})
	s.run(1)
	id, sent := request(30_000), s.now
	s.until(second, "the grant", func() bool { return len(s.responses[id]) > 0 })
	if took := s.now - sent; s.responses[id][0].GetAcquire().GetGranted() == nil || took > 4*milli {
		t.Errorf("after %.1f ms: %v", float64(took)/float64(milli), s.responses[id][0])
	}
}

// A hot lock is throttled only while other shards of the node have load.
func TestHotLockIsThrottled(t *testing.T) {
	const turns = 60
	// serve passes a lock along its queue and returns the mean time per grant.
	serve := func(waiters int, otherLoad bool, hold Time) Time {
		s := newSim(t, 36, 3, 2)
		n := s.waitLeader(1)
		m := s.waitLeader(2)
		c, other := s.client(1, 60_000), s.client(2, 60_000)
		name, others := s.nameIn(1, 0), s.nameIn(2, 0)
		other.mustAcquire(others)
		token := c.mustAcquire(name)
		seq := c.seq
		ids := map[uint64]uint64{}
		request := func() {
			c.seq++
			ids[c.seq] = s.send(n, c.stream, 1, c.acquireReq(c.seq, name, 600_000))
		}
		for range waiters {
			request()
		}
		begun := Time(0)
		for turn := range 2 * turns {
			if turn == turns { // the throttle needs a second to detect other load
				s.run(second)
				begun = s.now
			}
			if otherLoad {
				other.seq++
				s.send(m, other.stream, 2, other.acquireReq(other.seq, others, 0))
			}
			request()
			s.run(hold)
			c.release(seq, name, token)
			seq++
			s.until(second, "the next grant", func() bool {
				for _, r := range s.responses[ids[seq]] {
					if g := r.GetAcquire().GetGranted(); g != nil {
						token = g.Token
						return true
					}
				}
				return false
			})
		}
		return (s.now - begun) / turns
	}
	const held = 20 * milli
	alone, loaded, short, slow := serve(20, false, 0), serve(20, true, 0), serve(4, true, 0), serve(20, true, held)-held
	inMS := func(t Time) float64 { return float64(t) / float64(milli) }
	t.Logf("ms per grant: %.1f alone, %.1f with other load, %.1f with a short queue, %.1f beyond a long hold",
		inMS(alone), inMS(loaded), inMS(short), inMS(slow))
	if loaded < 2*alone || loaded > 5*alone || short > alone+alone/4 || slow > alone+alone/4 {
		t.Error("want throttling only with other load, a long queue and short holds")
	}
}
