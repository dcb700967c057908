package worker

import (
	"fmt"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// handing is a cluster whose shard 1 is about to hand all that it has to shard 2.
type handing struct {
	*sim
	*mover
	c     *client
	names []string
	held  []uint64
}

func newHanding(t *testing.T, seed uint64, ttlMS uint64) *handing {
	s := newSim(t, seed, 3, 2)
	s.waitLeader(1)
	s.waitLeader(2)
	h := &handing{sim: s, mover: s.handOver(5, 1, 2, s.owned(1)...), c: s.client(1, ttlMS)}
	for i := range 5 {
		h.names = append(h.names, s.nameIn(1, i))
		h.held = append(h.held, h.c.mustAcquire(h.names[i]))
	}
	return h
}

// freeze runs until the names are frozen, and lets no Import through.
func (h *handing) freeze() *simNode {
	h.t.Helper()
	h.moves.lose = func(st *MigrationStep, _ *MigrationStepDone) bool { return st.Kind == shard.KindImport }
	h.until(2*second, "a frozen slice", func() bool { h.act(); return len(h.frozen()) > 0 })
	return h.leader(1)
}

func (h *handing) frozen() []shard.FrozenSlice {
	if n := h.leader(1); n != nil {
		return n.w.byShard[1].m.FrozenSlices()
	}
	return nil
}

// settled: every name is held with its token, at one shard.
func (h *handing) settled(at shard.ID) {
	h.t.Helper()
	h.oneOwner()
	for i, name := range h.names {
		d := h.do(at, 9, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}})
		if hs := d.GetDescribe().GetHolders(); len(hs) != 1 || hs[0].Token != h.held[i] {
			h.t.Fatalf("%s at shard %d: %v", name, at, d)
		}
	}
	h.checkReplicas()
}

func (h *handing) ask(req *nodev1.Request) *nodev1.Response {
	h.t.Helper()
	id := h.send(h.leader(1), h.c.stream, 1, req)
	h.until(500*milli, fmt.Sprintf("an answer to %v", req), func() bool { return len(h.responses[id]) > 0 })
	return h.responses[id][0]
}

// TestWhileFrozen: what names something frozen is told to ask again; inventories
// leave it out and say where it goes; lists wait. The rest is served.
func TestWhileFrozen(t *testing.T) {
	h := newHanding(t, 51, 60_000)
	h.q.Names[0] = lowerHalf(h.q.Names[0])
	h.freeze()
	frozen := h.q.Names[0].Contains
	for i, name := range h.names {
		h.c.seq = uint64(i + 1)
		for _, r := range []*nodev1.Response{
			h.ask(h.c.acquireReq(h.c.seq, name, 0)),
			h.ask(&nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}),
			h.ask(&nodev1.Request{Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: name, Token: h.held[i]}}}),
		} {
			told := r.GetFailure().GetDetail().GetReason() == reason.Frozen && r.MovedTo == 2 && r.Failure.Detail.RetryAfterMs > 0
			if told != frozen(name) {
				t.Errorf("%s, frozen %v: %v", name, frozen(name), r)
			}
		}
	}
	inv := h.ask(&nodev1.Request{Op: &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: h.c.reg}}}).GetInventory()
	for _, x := range inv.GetHolds() {
		if frozen(x.Name) {
			t.Errorf("the inventory lists %s", x.Name)
		}
	}
	if len(inv.GetHolds()) == 0 || len(inv.Holds) == len(h.names) || len(inv.MovedToShards) != 1 || inv.MovedToShards[0] != 2 {
		t.Errorf("%v", inv)
	}
	if r := h.ask(&nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{}}}); r.GetFailure().GetDetail().GetReason() != reason.Frozen {
		t.Errorf("list: %v", r)
	}
	if len(h.frozen()) == 0 {
		t.Fatal("the slice was not frozen any more")
	}
	r := h.ask(&nodev1.Request{Op: &nodev1.Request_Close{Close: &nodev1.CloseRegistration{Registration: h.c.reg, StreamGen: h.c.attach}}})
	if e := r.GetClose().GetMovedToShards(); len(e) != 1 || e[0] != 2 {
		t.Errorf("close: %v", r)
	}
	h.moves.lose = nil
	h.finish(5 * second)
	h.oneOwner()
}

// TestWaitOutlivesItsRegistration: a name has come to its new shard, and its old one does
// not know that yet when the registration of one who waits for it expires there. He waits
// on where the name is: so he hears whom to ask, and not that it came to nothing.
func TestWaitOutlivesItsRegistration(t *testing.T) {
	h := newHanding(t, 57, 60_000)
	b := h.client(1, 2_000)
	b.seq++
	wait := h.send(h.leader(1), b.stream, 1, b.acquireReq(b.seq, h.names[0], 60_000))
	h.moves.lose = func(st *MigrationStep, answer *MigrationStepDone) bool {
		return answer != nil && st.Kind != shard.KindBegin
	}
	h.until(10*second, "the end of the registration", func() bool { h.act(); return len(h.responses[wait]) > 1 })
	again := h.send(h.leader(1), b.stream, 1, b.acquireReq(b.seq, h.names[0], 60_000))
	h.run(100 * milli)
	if len(h.frozen()) == 0 {
		t.Fatal("the name is not on its way")
	}
	for _, rs := range [][]*nodev1.Response{h.responses[wait][1:], h.responses[again]} {
		if len(rs) != 1 || rs[0].GetFailure().GetDetail().GetReason() != reason.Moved || rs[0].MovedTo != 2 {
			t.Errorf("who waits was told %v", rs)
		}
	}
	h.moves.lose = nil
	h.finish(5 * second)
	h.settled(2)
}

// TestSliceComesBack: a destination that can't take a slice in within a second is
// asked to reject it, and the names are served here again. Whoever holds them keeps
// them; the slice is tried again later, and later.
func TestSliceComesBack(t *testing.T) {
	h := newHanding(t, 52, 60_000)
	begun := h.now
	h.freeze()
	h.until(2*second, "the names are served again", func() bool { return len(h.frozen()) == 0 })
	if took := h.now - begun; took > 1200*milli {
		t.Errorf("that took %d ms", took/milli)
	}
	h.settled(1)
	var times []Time
	for was := false; len(times) < 3; h.run(milli) {
		h.act()
		is := len(h.frozen()) > 0
		if is && !was {
			times = append(times, h.now)
		}
		was = is
	}
	if a, b := times[1]-times[0], times[2]-times[1]; a < 2*second || b < a+second {
		t.Errorf("tried again after %d and %d ms", a/milli, b/milli)
	}
	if h.last.Waits == "" {
		t.Error("nobody is told what it waits for")
	}
	h.moves.lose = nil
	h.finish(30 * second)
	h.settled(2)
}

// TestDeadDestination (W15): names are not frozen for a shard that does not answer.
func TestDeadDestination(t *testing.T) {
	h := newHanding(t, 50, 60_000)
	h.moves.lose = func(*MigrationStep, *MigrationStepDone) bool { return true }
	for end := h.now + 4*second; h.now < end; h.run(milli) {
		if h.act(); len(h.frozen()) > 0 {
			t.Fatal("a slice was frozen")
		}
	}
	h.moves.lose = nil
	h.finish(20 * second)
	h.settled(2)
}

// TestLostAnswers: the destination took the slice in, and its answers get lost until
// it was asked to reject: it says that it has it, and the source lets go.
func TestLostAnswers(t *testing.T) {
	h := newHanding(t, 53, 60_000)
	h.moves.lose = func(st *MigrationStep, d *MigrationStepDone) bool { return st.Kind == shard.KindImport && d != nil }
	h.finish(5 * second)
	h.settled(2)
	if h.moves.log[shard.KindReject] == 0 {
		t.Error("nothing was called off")
	}
}

// TestLostAndDoubledSteps: every step may be lost or come several times.
func TestLostAndDoubledSteps(t *testing.T) {
	for seed := range uint64(10) {
		h := newHanding(t, 60+seed, 60_000)
		h.moves.lose = func(*MigrationStep, *MigrationStepDone) bool { return h.rng.IntN(2) == 0 }
		h.dup = 0.5
		h.finish(120 * second)
		h.settled(2)
	}
}

// TestLeadersChange crashes the leader of either shard at every moment of a migration.
// Its successor settles what it finds frozen, asked or not.
func TestLeadersChange(t *testing.T) {
	for _, victim := range []shard.ID{1, 2} {
		for at := range Time(24) {
			h := newHanding(t, uint64(at), 60_000)
			h.act()
			h.run(at * milli / 2)
			n := h.leader(victim)
			n.crash()
			h.waitLeader(1)
			h.waitLeader(2)
			h.until(5*second, "nothing frozen", func() bool { return len(h.frozen()) == 0 })
			n.start()
			h.finish(20 * second)
			h.settled(2)
		}
	}
}

// TestOver: once a migration is over, nothing that comes late freezes anything for it,
// not even at a new leader. A migration that is stopped is over with what has moved.
func TestOver(t *testing.T) {
	h := newHanding(t, 54, 60_000)
	h.freeze()
	late := h.q
	h.q.Stop = true
	h.finish(10 * second)
	if len(h.last.Moved) != 0 {
		t.Fatalf("%+v", h.last)
	}
	h.moves.lose = nil
	h.leader(1).crash()
	n := h.waitLeader(1)
	for range 20 {
		late.ID = 1 << 40
		n.in.DriveMigration = append(n.in.DriveMigration, late)
		h.run(100 * milli)
		if len(h.frozen()) > 0 {
			t.Fatal("a request that came late froze something")
		}
	}
	if a := h.moves.moved[late.ID]; !a.Over {
		t.Fatalf("%+v", a)
	}
	h.nodes[0].restart()
	h.nodes[1].restart()
	h.nodes[2].restart()
	h.settled(1)
}

// TestNobodyAsks: a source that nobody asks any more begins no new slice.
func TestNobodyAsks(t *testing.T) {
	h := newHanding(t, 55, 60_000)
	h.freeze()
	h.until(2*second, "the names are served again", func() bool { return len(h.frozen()) == 0 })
	h.moves.lose = nil
	n := h.leader(1)
	n.w.byShard[1].source.notBefore = h.now + 6*second
	h.run(10 * second)
	h.settled(1)
	h.finish(20 * second)
	h.settled(2)
}

// TestNoSliceWhileDraining: a leader that is to go begins no new slice, and says why.
func TestNoSliceWhileDraining(t *testing.T) {
	s := newSim(t, 48, 1, 2) // nobody takes its offices
	n := s.waitLeader(1)
	s.waitLeader(2)
	m := s.handOver(5, 1, 2, s.owned(1)...)
	n.draining = true
	for end := s.now + 2*second; s.now < end; s.run(milli) {
		if m.act(); len(n.w.byShard[1].m.FrozenSlices()) > 0 {
			t.Fatal("it froze names")
		}
	}
	if m.last.Waits == "" {
		t.Error("nobody is told what it waits for")
	}
	n.draining = false
	m.finish(second)
	s.oneOwner()
}

// TestDeadSessionMoves: what moves takes the rest of its session's deadline along:
// migrations prolong nobody's life, and cut nobody's short.
func TestDeadSessionMoves(t *testing.T) {
	h := newHanding(t, 56, 5_000)
	alive := h.client(1, 5_000)
	h.c.renew()
	last := h.now
	for h.now < last+4*second {
		alive.renew()
		h.run(500 * milli)
	}
	alive.mustAcquire(h.nameIn(1, 9))
	h.finish(900 * milli)
	live := func(c *client) bool {
		_, ok := h.leader(2).w.byShard[2].m.Lookup(c.session)
		return ok
	}
	if !live(h.c) || !live(alive) {
		t.Fatal("a session did not come along")
	}
	for live(h.c) && h.now < last+15*second {
		alive.renew()
		h.run(20 * milli)
	}
	if took := h.now - last; took < 5*second || took > 6*second {
		t.Errorf("a session with a TTL of 5000 ms that moved ended after %d ms", took/milli)
	}
	if !live(alive) {
		t.Error("a session that renewed ended")
	}
}

// TestAckAfterFreeze (W6): from the proposal of a Freeze on no renewal is acknowledged
// until it has applied, since the destination counts from there.
func TestAckAfterFreeze(t *testing.T) {
	h := newHanding(t, 57, 5_000)
	acks := h.watch()
	for _, n := range h.nodes {
		n.syncTime = 50 * milli
	}
	h.moves.lose = func(st *MigrationStep, _ *MigrationStepDone) bool { return st.Kind == shard.KindImport }
	n := h.leader(1)
	h.until(2*second, "a Freeze on its way", func() bool { h.act(); return n.w.byShard[1].source.proposed })
	num := h.c.renew(n)
	// A read starts a ReadIndex round at once, which would also confirm the renewal.
	h.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: h.names[0]}}})
	h.until(2*second, "the acknowledgement", func() bool {
		if acks.covered[h.c.stream] == num && len(h.frozen()) == 0 {
			t.Fatal("acknowledged before the names were frozen")
		}
		return acks.covered[h.c.stream] == num
	})
	if n.w.byShard[1].blockAcks != 0 {
		t.Error("renewals are still held up")
	}
}

// TestCrossingsAreTold (W18): behind each change of what a shard serves of a session,
// a renewal covers nothing before an inventory was asked for.
func TestCrossingsAreTold(t *testing.T) {
	h := newHanding(t, 49, 60_000)
	var last *lockv1.RenewAck
	h.onReply = func(_ *simNode, r Reply) {
		for _, c := range r.Renewed.GetAcks() {
			if c.Shard == 1 && r.Renewed.Number == h.c.number {
				last = c
			}
		}
	}
	renew := func(when string, told bool) {
		t.Helper()
		last = nil
		h.c.renew()
		h.until(500*milli, "the acknowledgement", func() bool { return last != nil })
		if last.EventsDropped != told {
			t.Errorf("%s: %v", when, last)
		}
		h.c.epoch = h.ask(&nodev1.Request{Op: &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: h.c.reg}}}).GetInventory().GetEpoch()
	}
	renew("at first", false)
	h.freeze()
	renew("frozen", true)
	renew("frozen, after an inventory", false)
	h.until(2*second, "the names are served again", func() bool { return len(h.frozen()) == 0 })
	renew("unfrozen", true)
	h.moves.lose = nil
	h.finish(10 * second)
	renew("moved", true)
	renew("moved, after an inventory", false)
}

// TestManySlices: a shard with many names moves in slices, none of which waits for
// long.
func TestManySlices(t *testing.T) {
	s := newSim(t, 58, 3, 2)
	n := s.waitLeader(1)
	s.waitLeader(2)
	c := s.client(1, 600_000)
	const locks = 30_000
	for i := range locks {
		c.seq++
		s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, i), 0))
		if i%1000 == 999 {
			s.run(5 * milli)
		}
	}
	s.run(second)
	m := s.handOver(5, 1, 2, s.owned(1)...)
	begun, lists, list, next := s.now, 0, uint64(0), Time(0)
	s.until(10*second, "the migration", func() bool {
		switch rs := s.responses[list]; {
		case len(rs) == 0 && list != 0:
		case list != 0 && rs[0].GetList() != nil:
			if !m.last.Over {
				lists++
			}
			list, next = 0, s.now+100*milli
		case list != 0:
			list, next = 0, s.now+10*milli
		case s.now >= next && n.w.Counters().SlicesMoved > 0:
			list = s.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{}}})
		}
		return m.act()
	})
	x := n.w.Counters()
	if x.SlicesMoved < 6 || x.SlicesMoved > 8 || x.NamesMoved != locks || x.SlicesUnfrozen != 0 {
		t.Errorf("%+v", x)
	}
	if x.PauseLongest > uint64(50*milli) {
		t.Errorf("names waited for %d ms", Time(x.PauseLongest)/milli)
	}
	if lists == 0 {
		t.Error("no list could be made meanwhile")
	}
	t.Logf("%d slices in %d ms; names waited for %d ms, at most %d", x.SlicesMoved, (s.now-begun)/milli, Time(x.PauseSum/x.SlicesMoved)/milli, Time(x.PauseLongest)/milli)
	s.checkReplicas()
}
