package worker

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// migrationFixture is a cluster in which shard 1 is about to migrate all its names to shard 2.
type migrationFixture struct {
	*sim
	*migrationDriver
	c     *client
	names []string
	held  []uint64
}

func newMigrationFixture(t *testing.T, seed uint64, ttlMS uint64) *migrationFixture {
	s := newSim(t, seed, 3, 2)
	s.waitLeader(1)
	s.waitLeader(2)
	h := &migrationFixture{sim: s, migrationDriver: s.migrate(5, 1, 2, s.owned(1)...), c: s.client(1, ttlMS)}
	for i := range 5 {
		h.names = append(h.names, s.nameIn(1, i))
		h.held = append(h.held, h.c.mustAcquire(h.names[i]))
	}
	return h
}

// freeze drops all Imports and runs until the names are frozen.
func (h *migrationFixture) freeze() *simNode {
	h.t.Helper()
	h.stepNet.lose = func(st *Call, _ *CallResult) bool { return st.Step.Kind == shard.KindImport }
	h.until(2*second, "a frozen span", func() bool { h.act(); return len(h.frozen()) > 0 })
	return h.leader(1)
}

func (h *migrationFixture) frozen() []shard.FrozenSpan {
	if n := h.leader(1); n != nil {
		return n.w.byShard[1].m.FrozenSpans()
	}
	return nil
}

func (h *migrationFixture) incoming() []shard.FrozenSpan {
	if n := h.leader(2); n != nil {
		return n.w.byShard[2].m.FrozenSpans()
	}
	return nil
}

// checkHeldAt checks that all locks are held in the given shard, with their original fencing tokens.
func (h *migrationFixture) checkHeldAt(at shard.ID) {
	h.t.Helper()
	h.checkOwnership()
	for i, name := range h.names {
		d := h.do(at, 9, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}})
		if hs := d.GetDescribe().GetHolders(); len(hs) != 1 || hs[0].Token != h.held[i] {
			h.t.Fatalf("%s at shard %d: %v", name, at, d)
		}
	}
	h.checkReplicas()
}

func (h *migrationFixture) request(req *nodev1.Request) *nodev1.Response {
	h.t.Helper()
	id := h.send(h.leader(1), h.c.stream, 1, req)
	h.until(500*milli, fmt.Sprintf("a response to %v", req), func() bool { return len(h.responses[id]) > 0 })
	return h.responses[id][0]
}

// Requests for frozen names and lists fail with FROZEN. Hold checks still list those names, and other names are served
// normally.
func TestWhileFrozen(t *testing.T) {
	h := newMigrationFixture(t, 51, 60_000)
	h.q.Names[0] = lowerHalf(h.q.Names[0])
	h.freeze()
	frozen := h.q.Names[0].Contains
	for i, name := range h.names {
		h.c.seq = uint64(i + 1)
		for _, r := range []*nodev1.Response{
			h.request(h.c.acquireReq(h.c.seq, name, 0)),
			h.request(&nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}),
			h.request(&nodev1.Request{
				Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: name, Token: h.held[i]}},
			}),
		} {
			flagged := r.GetFailure().GetDetail().GetReason() == reason.Frozen && r.MovedTo == 2 &&
				r.Failure.Detail.RetryAfterMs > 0
			if flagged != frozen(name) {
				t.Errorf("%s, frozen %v: %v", name, frozen(name), r)
			}
		}
	}
	p := h.c.readHoldCheck(&nodev1.HoldCheck{ListHolds: true})
	if len(p.GetListed()) != len(h.names) || len(p.MovedTo) != 0 {
		t.Errorf("unexpected result: %v", p)
	}
	if r := h.request(
		&nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{}}}); r.GetFailure().GetDetail().GetReason() !=
		reason.Frozen {
		t.Errorf("list: %v", r)
	}
	if len(h.frozen()) == 0 {
		t.Fatal("the span was unfrozen before the checks finished")
	}
	h.request(h.c.closeReq(lockv1.LostReason_LOST_REASON_CLOSED, "", ""))
	check := h.c.readHoldCheck(&nodev1.HoldCheck{})
	if check.GetRegistration() != 0 || !slices.Equal(check.GetFrozenTo(), []uint32{2}) {
		t.Errorf("after the close: got %v, want the destination of the frozen holds", check)
	}
	h.stepNet.lose = nil
	h.finish(5 * second)
	h.checkOwnership()
}

// A waiter's registration expires at the source after the destination has imported the wait. The gateway's
// repeat must reach that wait, instead of ending it as stale.
func TestWaitOutlivesItsRegistration(t *testing.T) {
	h := newMigrationFixture(t, 57, 60_000)
	b := h.client(1, 2_000)
	b.seq++
	wait := h.send(h.leader(1), b.stream, 1, b.acquireReq(b.seq, h.names[0], 60_000))
	h.stepNet.lose = func(st *Call, resp *CallResult) bool {
		return resp != nil && st.Step.Kind != shard.KindBeginMigration
	}
	h.until(10*second, "the end of the registration", func() bool { h.act(); return len(h.responses[wait]) > 1 })
	again := b.acquireReq(b.seq, h.names[0], 60_000)
	ended, r := h.responses[wait][1].GetAcquire().GetEnded(), b.do(again)
	if ended.GetReason() != nodev1.EndReason_END_REASON_REGISTRATION_ENDED || reason.Of(r.Failure) != reason.Frozen {
		t.Errorf("the waiter got %v, and its repeat %v", h.responses[wait], r)
	}
	b.shard = 2
	// The source has no lease left.
	b.readHoldCheck(&nodev1.HoldCheck{Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS})
	h.stepNet.lose = nil
	h.finish(5 * second)
	if r := h.do(1, b.stream, again); r.MovedTo != 2 {
		t.Errorf("after the migration, the source returned %v", r)
	}
	b.mustWait(again)
	h.checkHeldAt(2)
}

// A span whose import times out is unfrozen with its holds intact, and retried with backoff.
func TestImportTimeoutUnfreezesSpan(t *testing.T) {
	h := newMigrationFixture(t, 52, 60_000)
	begun := h.now
	h.freeze()
	h.until(2*second, "the names are served again", func() bool { return len(h.frozen()) == 0 })
	if took := h.now - begun; took > 1200*milli {
		t.Errorf("unfreezing took %d ms, want at most 1200", took/milli)
	}
	h.checkHeldAt(1)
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
		t.Errorf("retried after %d and %d ms, want exponential backoff", a/milli, b/milli)
	}
	for end := h.now + 500*milli; h.now < end; h.run(milli) { // the reason must outlast the start of the retry
		h.act()
	}
	if h.last.BlockedOn == "" {
		t.Error("the response gives no reason for the delay")
	}
	h.stepNet.lose = nil
	h.finish(30 * second)
	h.checkHeldAt(2)
}

// No span is frozen for an unresponsive destination (W16).
func TestDeadDestination(t *testing.T) {
	h := newMigrationFixture(t, 50, 60_000)
	h.stepNet.lose = func(*Call, *CallResult) bool { return true }
	for end := h.now + 4*second; h.now < end; h.run(milli) {
		h.act()
		if len(h.frozen()) > 0 {
			t.Fatal("a span was frozen")
		}
	}
	h.stepNet.lose = nil
	h.finish(20 * second)
	h.checkHeldAt(2)
}

// The responses to a successful Import are lost. The response to the Reject then reports the import, and the
// source purges the span.
func TestLostImportResponses(t *testing.T) {
	h := newMigrationFixture(t, 53, 60_000)
	h.stepNet.lose = func(st *Call, d *CallResult) bool {
		return st.Step.Kind == shard.KindImport && d != nil
	}
	h.finish(5 * second)
	h.checkHeldAt(2)
	if h.stepNet.sent[shard.KindRejectSpan] == 0 {
		t.Error("no Reject was sent")
	}
}

// A migration tolerates the loss and duplication of any step.
func TestLostAndDuplicatedSteps(t *testing.T) {
	for seed := range uint64(10) {
		h := newMigrationFixture(t, 60+seed, 60_000)
		h.stepNet.lose = func(*Call, *CallResult) bool { return h.rng.IntN(2) == 0 }
		h.dup = 0.5
		h.finish(120 * second)
		h.checkHeldAt(2)
	}
}

// The source's or destination's leader crashes at each point of a migration. The frozen span must be resolved
// without a further DriveMigration request.
func TestFailoverDuringMigration(t *testing.T) {
	for _, victim := range []shard.ID{1, 2} {
		for at := range Time(24) {
			h := newMigrationFixture(t, uint64(at), 60_000)
			h.act()
			h.run(at * milli / 2)
			n := h.leader(victim)
			n.crash()
			h.waitLeader(1)
			h.waitLeader(2)
			h.until(5*second, "nothing frozen", func() bool { return len(h.frozen())+len(h.incoming()) == 0 })
			n.start()
			h.finish(20 * second)
			h.checkHeldAt(2)
		}
	}
}

// A stopped migration completes. A delayed request must not restart it, even at a new leader (W17).
func TestCompletedMigrationCannotRestart(t *testing.T) {
	h := newMigrationFixture(t, 54, 60_000)
	h.freeze()
	late := h.q.call(1<<40, h.from)
	h.q.Stop = true
	h.finish(10 * second)
	if len(h.last.Moved) != 0 {
		t.Fatalf("unexpected result: %+v", h.last)
	}
	h.stepNet.lose = nil
	h.leader(1).crash()
	n := h.waitLeader(1)
	for range 20 {
		n.in.Calls = append(n.in.Calls, late)
		h.run(100 * milli)
		if len(h.frozen()) > 0 {
			t.Fatal("a delayed request froze a span")
		}
	}
	if a := h.results[late.ID]; !a.Migration.GetCompleted() {
		t.Fatalf("unexpected result: %+v", a)
	}
	h.nodes[0].restart()
	h.nodes[1].restart()
	h.nodes[2].restart()
	h.checkHeldAt(1)
}

// The source starts no new span once DriveMigration requests stop.
func TestMigrationPausesWithoutDriver(t *testing.T) {
	h := newMigrationFixture(t, 55, 60_000)
	h.freeze()
	h.until(2*second, "the names are served again", func() bool { return len(h.frozen()) == 0 })
	h.stepNet.lose = nil
	n := h.leader(1)
	n.w.byShard[1].leader.source.job.notBefore = h.now + 6*second
	h.run(10 * second)
	h.checkHeldAt(1)
	h.finish(20 * second)
	h.checkHeldAt(2)
}

// A draining leader starts no new span and reports the reason.
func TestNoFreezeWhileDraining(t *testing.T) {
	s := newSim(t, 48, 1, 2) // a single node, so leadership cannot move
	n := s.waitLeader(1)
	s.waitLeader(2)
	m := s.migrate(5, 1, 2, s.owned(1)...)
	n.draining = true
	for end := s.now + 2*second; s.now < end; s.run(milli) {
		m.act()
		if len(n.w.byShard[1].m.FrozenSpans()) > 0 {
			t.Fatal("a draining leader froze a span")
		}
	}
	if m.last.BlockedOn == "" {
		t.Error("the response gives no reason for the delay")
	}
	n.draining = false
	m.finish(second)
	s.checkOwnership()
}

// A migration neither extends nor shortens a session's remaining lease.
func TestMigrationPreservesLeases(t *testing.T) {
	h := newMigrationFixture(t, 56, 5_000)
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
		t.Fatal("a session is not registered at the destination")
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

// The destination keeps an incoming hold while the source renews it, and afterwards for the time that was left there,
// even if the source's leader fails before the activation (W15).
func TestIncomingHoldsOutliveTheirLease(t *testing.T) {
	for _, failover := range []bool{false, true} {
		h := newMigrationFixture(t, 57, 5_000)
		h.stepNet.lose = func(st *Call, resp *CallResult) bool {
			return resp != nil && st.Step.Kind != shard.KindBeginMigration
		}
		for end := h.now + 15*second; h.now < end; h.run(500 * milli) {
			h.act()
			h.c.renew()
		}
		if len(h.frozen()) == 0 || len(h.incoming()) == 0 {
			t.Fatal("the span is not frozen in both shards")
		}
		h.c.renew()
		renewed, limit := h.now, 5500*milli
		h.stepNet.lose = func(st *Call, _ *CallResult) bool {
			return failover && st.Step.Kind == shard.KindActivate
		}
		if failover {
			h.until(2*second, "the purge", func() bool { return len(h.frozen()) == 0 })
			h.leader(1).crash()
			h.stepNet.lose, limit = nil, 12*second
			h.waitLeader(1)
			h.waitLeader(2)
		}
		h.until(2*second, "the activation", func() bool { return len(h.incoming()) == 0 })
		h.until(limit, "the expiry", func() bool { return h.leader(2).w.byShard[2].m.Stats().Holds == 0 })
		if took := h.now - renewed; took < 5*second || took > limit {
			t.Errorf("failover %v: the holds ended %d ms after their last renewal", failover, took/milli)
		}
	}
}

// An expiry at the destination ends a session's own hold there, and spares its incoming holds.
func TestExpiryBesideIncomingHolds(t *testing.T) {
	h := newMigrationFixture(t, 57, 60_000)
	h.stepNet.lose = func(st *Call, resp *CallResult) bool {
		return resp != nil && st.Step.Kind != shard.KindBeginMigration
	}
	there := h.session(h.c.name, 2_000)
	there.shard, there.session, there.seq = 2, h.c.session, 100
	there.register()
	there.mustAcquire(h.nameIn(2, 0))
	h.until(second, "the import", func() bool { h.act(); return len(h.incoming()) > 0 })
	n, acks := h.leader(2), h.watch()
	h.until(3*second, "the expiry", func() bool { return !there.live() })
	if got := acks.hints[there.stream]; got != 1 {
		t.Errorf("got %d loss hints, want 1", got)
	}
	if got := n.w.byShard[2].m.Stats().Holds; got != uint64(len(h.names)) {
		t.Errorf("%d holds are left, want the %d incoming ones", got, len(h.names))
	}
}

// A purge changes the tag, but a freeze or an unfreeze does not (W18).
func TestPurgeChangesTag(t *testing.T) {
	h := newMigrationFixture(t, 49, 60_000)
	renew := func(when string, affected []uint64) {
		t.Helper()
		o := h.c.renewTag(tagOf(&nodev1.Granted{Registration: h.c.reg, Epoch: h.c.epoch}))
		if o.renewed != (affected == nil) || !slices.Equal(o.result.GetAffected(), affected) {
			t.Errorf("%s: got %+v, want %v affected", when, o, affected)
		}
		h.c.epoch = max(h.c.epoch, o.result.GetEpoch())
	}
	renew("at first", nil)
	h.freeze()
	renew("frozen", nil)
	h.until(2*second, "the names are served again", func() bool { return len(h.frozen()) == 0 })
	renew("unfrozen", nil)
	h.stepNet.lose = nil
	h.finish(10 * second)
	renew("moved", []uint64{1, 2, 3, 4, 5})
	renew("with the next tag", nil)
}

// A large shard migrates in several spans, each frozen only briefly, and lists complete between them.
func TestManySpans(t *testing.T) {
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
	m := s.migrate(5, 1, 2, s.owned(1)...)
	begun, lists, list, next := s.now, 0, uint64(0), Time(0)
	s.until(10*second, "the migration", func() bool {
		switch rs := s.responses[list]; {
		case len(rs) == 0 && list != 0:
		case list != 0 && rs[0].GetList() != nil:
			if !m.last.Completed {
				lists++
			}
			list, next = 0, s.now+100*milli
		case list != 0:
			list, next = 0, s.now+10*milli
		case s.now >= next && n.w.Counters().SpansMoved > 0:
			list = s.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{}}})
		}
		return m.act()
	})
	x := n.w.Counters()
	if x.SpansMoved < 6 || x.SpansMoved > 8 || x.NamesMoved != locks || x.SpansUnfrozen != 0 {
		t.Errorf("unexpected result: %+v", x)
	}
	if x.FreezeTimeMax > uint64(50*milli) {
		t.Errorf("a span was frozen for %d ms, want at most 50", Time(x.FreezeTimeMax)/milli)
	}
	if lists == 0 {
		t.Error("no list completed during the migration")
	}
	t.Logf("%d spans in %d ms; spans were frozen for %d ms, at most %d",
		x.SpansMoved, (s.now-begun)/milli, Time(x.FreezeTimeSum/x.SpansMoved)/milli, Time(x.FreezeTimeMax)/milli)
	s.checkReplicas()
}

// Freezes grow while imports are fast, and shrink again if a larger one times out.
func TestImportTimeoutShrinksFreezes(t *testing.T) {
	const names = 6000
	h := newMigrationFixture(t, 58, 60_000)
	for i := len(h.names); i < names; i++ {
		h.c.seq++
		h.send(h.leader(1), h.c.stream, 1, h.c.acquireReq(h.c.seq, h.nameIn(1, i), 0))
		if i%500 == 0 {
			h.run(20 * milli)
		}
	}
	h.run(50 * milli)
	first := 0
	h.stepNet.lose = func(st *Call, _ *CallResult) bool {
		first = cmp.Or(first, len(st.Step.Migration.Data))
		return len(st.Step.Migration.Data) > first*3/2
	}
	h.finish(60 * second)
	if k := h.leader(1).w.Counters(); k.SpansUnfrozen == 0 || k.NamesMoved != names {
		t.Errorf("%d of %d names moved after %d timeouts", k.NamesMoved, names, k.SpansUnfrozen)
	}
	h.checkHeldAt(2)
}
