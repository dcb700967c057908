package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// TestAcquiresJoinWithReleases: where many take turns at one name, what only joins its
// queue costs no entry of its own; and who could have a name does not wait for one.
func TestAcquiresJoinWithReleases(t *testing.T) {
	s := newSim(t, 35, 3, 1)
	n := s.waitLeader(1)
	name := s.nameIn(1, 0)
	holder, c := s.client(1, 60_000), s.client(1, 60_000)
	holder.mustAcquire(name)
	ask := func(waitMS uint64) uint64 {
		c.seq++
		return s.send(n, c.stream, 1, c.acquireReq(c.seq, name, waitMS))
	}
	proposals := func() uint64 { return n.w.Counters().Proposals }
	s.run(100 * milli)

	before := proposals()
	var asked []uint64
	for range 40 {
		asked = append(asked, ask(30_000))
		s.run(milli)
	}
	s.run(10 * milli)
	if got := proposals() - before; got == 0 || got > 10 {
		t.Errorf("%d entries for 40 acquires that joined a queue within 40 ms", got)
	}
	for i, id := range asked {
		if w := s.responses[id]; len(w) != 1 || w[0].GetAcquire().GetWaiting().GetPosition() != uint64(i) {
			t.Fatalf("acquire %d was told %v", i, w)
		}
	}

	before = proposals()
	if ask(0); n.w.byShard[1].load != 0 {
		t.Fatal("the load is not at rest")
	}
	s.run(milli)
	if proposals() == before {
		t.Error("who does not want to wait had to")
	}

	// Another name: asked for while its release is on the way. It is granted as soon as
	// that has applied.
	other := s.nameIn(1, 1)
	token := holder.mustAcquire(other)
	name = other
	s.run(100 * milli)
	s.send(n, holder.stream, 1, &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{
		Header: &nodev1.SessionHeader{Registration: holder.reg, StreamGen: holder.attach}, Id: &nodev1.AcquireId{Seq: holder.seq}, Name: other, Token: token}}})
	s.run(1)
	id, sent := ask(30_000), s.now
	s.until(second, "the grant", func() bool { return len(s.responses[id]) > 0 })
	if took := s.now - sent; s.responses[id][0].GetAcquire().GetGranted() == nil || took > 4*milli {
		t.Errorf("after %.1f ms: %v", float64(took)/float64(milli), s.responses[id][0])
	}
}

// TestLongQueueGivesWay: a name that many wait for has its shard for itself, but not its
// node. It takes a part of the time there while others need the node, all of it else.
func TestLongQueueGivesWay(t *testing.T) {
	const turns = 60
	// serve hands a name over, again and again, and returns how long each turn took.
	serve := func(waiters int, company bool, hold Time) Time {
		s := newSim(t, 36, 3, 2)
		n := s.waitLeader(1)
		m := s.waitLeader(2)
		c, other := s.client(1, 60_000), s.client(2, 60_000)
		name, others := s.nameIn(1, 0), s.nameIn(2, 0)
		other.mustAcquire(others)
		token := c.mustAcquire(name)
		seq := c.seq
		ids := map[uint64]uint64{}
		ask := func() {
			c.seq++
			ids[c.seq] = s.send(n, c.stream, 1, c.acquireReq(c.seq, name, 600_000))
		}
		for range waiters {
			ask()
		}
		begun := Time(0)
		for turn := range 2 * turns {
			if turn == turns { // the first second shows who is there
				s.run(second)
				begun = s.now
			}
			if company {
				other.seq++
				s.send(m, other.stream, 2, other.acquireReq(other.seq, others, 0))
			}
			ask()
			s.run(hold)
			c.release(seq, name, token)
			seq++
			s.until(second, "the next turn", func() bool {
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
	alone, beside, short, slow := serve(20, false, 0), serve(20, true, 0), serve(4, true, 0), serve(20, true, held)-held
	inMS := func(t Time) float64 { return float64(t) / float64(milli) }
	t.Logf("a turn takes %.1f ms alone, %.1f beside others, %.1f of a short queue, %.1f and a long hold", inMS(alone), inMS(beside), inMS(short), inMS(slow))
	if beside < 2*alone || beside > 5*alone || short > alone+alone/4 || slow > alone+alone/4 {
		t.Error("a long queue gives way to others; a short one does not, nor one whose holders take their time")
	}
}
