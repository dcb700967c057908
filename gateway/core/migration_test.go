package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// TestMigrationPreservesWaitOrder checks that locks are granted in FIFO order, and that no wait fails, under random
// migrations and leader changes.
func TestMigrationPreservesWaitOrder(t *testing.T) {
	names := []string{"a", "b", "c", "d", "e"}
	for seed := range uint64(60) {
		w := newSim(seed, 3, 3)
		mv := w.enableMigrations()
		w.boot()
		var cs []*client
		for i := range 4 {
			c := w.open(StreamID(i + 1))
			cs = append(cs, c)
			for _, n := range names {
				c.acquire(n, 60_000)
			}
			w.settle()
			c.poll()
		}
		for range 150 {
			mv.step(names)
			for range w.rng.IntN(12) {
				w.deliverOne()
			}
			switch w.rng.IntN(12) {
			case 0:
				mv.publish()
			case 1:
				w.elect(w.shards[w.rng.IntN(3)], uint64(w.rng.IntN(3)+1))
			case 2:
				w.advance(w.now + 20*time.Millisecond)
			case 3: // duplicate acquire
				c, seq := cs[1+w.rng.IntN(3)], uint64(1+w.rng.IntN(len(names)))
				c.send(c.acquireOp(seq, 60_000))
			}
		}
		mv.finish()
		w.settle()
		for i, c := range cs {
			c.poll()
			if len(c.tokens) != len(names) {
				t.Fatalf("seed %d: client %d holds %v, want all %d names", seed, i+1, c.tokens, len(names))
			}
			for _, later := range cs[i+1:] {
				if later.poll(); len(later.tokens) != 0 || len(later.pending) != len(names) {
					t.Fatalf("seed %d: client %d holds %v and waits for %v before its turn",
						seed, later.id, later.tokens, later.pending)
				}
			}
			for seq := range c.seq {
				c.release(seq + 1)
			}
			w.settle()
		}
		w.checkEmpty(t)
		for _, c := range cs {
			c.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
		}
		w.settle()
		w.checkNoLeaks(t)
	}
}

// TestRenewalsFollowMigrations checks that a session with the minimum TTL loses no hold while its locks migrate
// continuously, even if pushes are lost.
func TestRenewalsFollowMigrations(t *testing.T) {
	for _, dropPushes := range []bool{false, true} {
		w := newSim(5, 4, 3)
		mv := w.enableMigrations()
		mv.ttl = time.Second
		w.boot()
		ttl := uint64(1000)
		a := &client{
			w: w, id: 1, names: map[uint64]string{}, tokens: map[uint64]uint64{}, pending: map[uint64]bool{},
			finals: map[uint64]int{},
		}
		w.step(Input{Kind: StreamOpened, Stream: 1})
		a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: "a", TtlMs: &ttl}}})
		var names []string
		for i := range 30 {
			names = append(names, fmt.Sprint("n", i))
			a.acquire(names[i], 0)
		}
		known := map[uint32]*nodev1.ListedTag{}
		renewAt, resyncs := Time(0), 0
		for i := 0; i < 1500; i++ {
			if w.now >= renewAt {
				renewAt = w.now + 333*time.Millisecond
				op := a.renewOp()
				for id := range uint32(5) {
					if k := known[id]; k != nil {
						op.GetRenew().Known = append(op.GetRenew().Known, k)
					}
				}
				a.send(op)
			}
			if len(mv.spans) > 0 && i%3 == 0 {
				mv.step(names)
			} else if i%3 == 0 {
				k := w.rng.IntN(len(names))
				mv.freeze(names[k:k+1], w.shards[w.rng.IntN(4)])
			}
			if dropPushes {
				for _, n := range w.nodes {
					for _, f := range n.out {
						f.Pushes = nil
					}
				}
			}
			w.run(10 * time.Millisecond)
			if n := mv.expire(); n > 0 {
				t.Fatalf("pushes dropped=%v: %d holds expired after %v", dropPushes, n, w.now)
			}
			for _, e := range a.poll() {
				if inv := e.GetInventory(); inv != nil {
					known[inv.Shard] = &nodev1.ListedTag{
						Shard: inv.Shard, Registration: inv.Registration, Epoch: inv.Epoch,
					}
				}
				if slices.ContainsFunc(e.GetRenewed().GetAcks(), func(c *lockv1.RenewAck) bool {
					return c.EventsDropped
				}) {
					resyncs++
					a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: &lockv1.InventoryOp{}}})
				}
			}
		}
		if len(a.tokens) != len(names) || resyncs == 0 {
			t.Errorf("got %d holds, want %d; got %d resyncs, want at least 1", len(a.tokens), len(names), resyncs)
		}
	}
}

// TestRenewalDoesNotWaitForRegister checks that the latest renewal is sent to a migration's destination without
// waiting for Register, because the migrated lease may be about to expire.
func TestRenewalDoesNotWaitForRegister(t *testing.T) {
	w := newSim(3, 2, 3)
	mv := w.enableMigrations()
	w.boot()
	a := w.open(1)
	name := nameIn(w, 1)
	a.acquire(name, 0)
	w.settle()
	a.send(a.renewOp())
	w.run(100 * time.Millisecond)
	mv.freeze([]string{name}, w.shards[1])
	mv.finish()
	from, to := w.nodes[w.shards[0].leader-1], w.nodes[w.shards[1].leader-1]
	w.step(Input{Kind: NodeFrame, Node: from.id, Response: from.out[len(from.out)-1]})
	w.now += 30 * time.Millisecond
	w.step(Input{Kind: Tick})
	if len(to.in) != 1 || to.in[0].GetRegister() == nil || len(to.renew) != 1 {
		t.Errorf("the new shard's leader was sent %v and %v, want a register and a renewal", to.in, to.renew)
	}
}

// TestCloseDuringMigration closes a session at each step of a migration, and checks that no shard keeps a
// registration, hold or wait of it.
func TestCloseDuringMigration(t *testing.T) {
	for _, how := range []string{"stream", "close", "revoke"} {
		for before := range 3 {
			for between := range 14 {
				w := newSim(uint64(between), 3, 3)
				mv := w.enableMigrations()
				w.boot()
				held, taken := nameIn(w, 1), nameIn(w, 2)
				b := w.open(2)
				b.acquire(taken, 0)
				w.settle()
				a := w.open(1)
				a.acquire(held, 0)
				a.acquire(taken, 60_000)
				w.settle()
				a.poll()
				id, _ := plainSessions{}.Verify(a.sessionToken)
				x, y := mv.freeze([]string{held}, w.shards[2]), mv.freeze([]string{taken}, w.shards[2])
				step := []func(){func() { mv.importSpan(x); mv.importSpan(y) }, func() { mv.endSpan(x); mv.endSpan(y) }}
				for _, f := range step[:before] {
					f()
				}
				switch how {
				case "stream":
					a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
				case "close":
					w.step(Input{
						Kind: CallStarted, Call: 1, Request: &lockv1.CloseSessionRequest{SessionId: a.sessionToken},
					})
				case "revoke":
					w.step(Input{
						Kind: CallStarted, Call: 1,
						Request: &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"},
					})
				}
				for range between {
					w.deliverOne()
				}
				for _, f := range step[before:] {
					f()
					for range between {
						w.deliverOne()
					}
				}
				w.settle()
				if how == "stream" && (!w.streamEnded[1] || w.streamStatus[1] != nil) ||
					how != "stream" && (len(w.results[1]) != 1 || w.results[1][0].Failure != nil) {
					t.Fatalf("%s, %d steps before and %d messages between: ended %v, %v, responses %v",
						how, before, between, w.streamEnded[1], w.streamStatus[1], w.results[1])
				}
				for _, s := range w.shards {
					for _, r := range s.regs {
						if r.live && r.sess == id.Session {
							t.Errorf("%s, %d steps before and %d messages between: the session is still registered "+
								"in shard %d", how, before, between, s.id)
						}
					}
				}
				b.poll()
				b.release(1)
				w.settle()
				w.checkEmpty(t)
			}
		}
	}
}

// TestFrozen checks that a session's requests for a frozen lock are retried in order, and do not block other
// locks (G11).
func TestFrozen(t *testing.T) {
	for _, aborted := range []bool{false, true} {
		w := newSim(2, 2, 3)
		mv := w.enableMigrations()
		w.boot()
		a := w.open(1)
		moving, other := nameIn(w, 1), nameIn(w, 1)+"."
		for i := 0; hashShard(w, other) != 0; i++ {
			other = fmt.Sprint("other", i)
		}
		first := a.acquire(moving, 0)
		w.settle()
		a.poll()
		x := mv.freeze([]string{moving}, w.shards[1])
		attempts := 0
		w.observe = func(q any) {
			if r, ok := q.(*nodev1.Request); ok && (r.GetRelease() != nil || r.GetAcquire().GetName() == moving) {
				attempts++
			}
		}
		a.release(first)
		w.run(15 * time.Millisecond)
		again := a.acquire(moving, 0)
		free := a.acquire(other, 0)
		start := w.now
		w.run(5 * time.Millisecond)
		if a.poll(); a.tokens[free] == 0 {
			t.Error("an acquire of an unfrozen lock was blocked")
		}
		w.run(500 * time.Millisecond)
		if a.poll(); !a.pending[again] {
			t.Errorf("an acquire of a frozen lock completed: %v", w.events[1])
		}
		if attempts < 60 || attempts > 120 {
			t.Errorf("2 requests were sent %d times in %v, want once in 10 ms each", attempts, w.now-start)
		}
		if !aborted {
			mv.importSpan(x)
		}
		mv.endSpan(x)
		w.run(30 * time.Millisecond)
		if a.poll(); a.tokens[again] == 0 {
			t.Errorf("aborted=%v: the acquire overtook the release: %v", aborted, w.events[1])
		}
		// Unfreeze the lock while the release is still backing off.
		if !aborted {
			continue
		}
		x = mv.freeze([]string{moving}, w.shards[1])
		a.release(again)
		w.run(3 * time.Millisecond)
		mv.endSpan(x)
		again = a.acquire(moving, 0)
		w.run(30 * time.Millisecond)
		if a.poll(); a.tokens[again] == 0 {
			t.Errorf("an acquire overtook a delayed release: %v", w.events[1])
		}
	}
}

// TestPreRegistration checks that a session registers in the destination while its lock is frozen, so that
// only the operation itself remains afterwards.
func TestPreRegistration(t *testing.T) {
	w := newSim(2, 2, 3)
	mv := w.enableMigrations()
	w.boot()
	a := w.open(1)
	name := nameIn(w, 1)
	first := a.acquire(name, 0)
	w.settle()
	a.poll()
	x := mv.freeze([]string{name}, w.shards[1])
	a.release(first)
	w.run(20 * time.Millisecond)
	mv.importSpan(x)
	mv.endSpan(x)
	w.observe = func(q any) {
		if r, ok := q.(*nodev1.Request); ok && r.GetRelease() == nil {
			t.Errorf("unexpected request after the migration: %v", r)
		}
	}
	w.run(30 * time.Millisecond)
	if !slices.ContainsFunc(a.poll(), func(e *lockv1.SessionEvent) bool { return e.GetReleased().GetSeq() == first }) {
		t.Error("the release got no response")
	}
}

// TestMigratedWaitNotAdmitted migrates a wait to a shard whose admission control rejects acquires. The wait may
// still be granted, so the failure must be ambiguous unless the gateway generated the request ID and cancels
// the wait.
func TestMigratedWaitNotAdmitted(t *testing.T) {
	for _, ownID := range []bool{false, true} {
		w := newSim(14, 2, 3)
		mv := w.enableMigrations()
		w.boot()
		a, name := w.open(1), nameIn(w, 1)
		held := a.acquire(name, 0)
		w.settle()
		a.poll()
		wait := uint64(60_000)
		w.step(Input{Kind: CallStarted, Call: 2, GeneratedID: ownID,
			Request: &lockv1.AcquireRequest{
				SessionId: w.openSession(t, 1), Name: name, RequestId: hexID(2), WaitMs: &wait,
			}})
		w.settle()
		x := mv.freeze([]string{name}, w.shards[1])
		mv.importSpan(x)
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetAcquire() == nil || req.Shard != w.shards[1].id {
				return nil
			}
			return reject(codes.ResourceExhausted, "DISK_FULL")
		}
		mv.endSpan(x)
		w.settle()
		if got := w.results[2]; len(got) != 1 || reason.Of(got[0].Failure) != "DISK_FULL" ||
			!ownID && codes.Code(got[0].Failure.Code) != codes.Unavailable {
			t.Errorf("generated ID=%v: got %v, want DISK_FULL", ownID, got)
		}
		a.release(held)
		w.settle()
		if ownID {
			w.checkEmpty(t)
		}
	}
}

// TestReleaseAfterSourceExpiry sends a release or cancel to a migration's source, using a stale map, just as the
// registration there expires. The operation must still take effect in the destination.
func TestReleaseAfterSourceExpiry(t *testing.T) {
	for _, waits := range []bool{false, true} {
		w := newSim(8, 2, 3)
		mv := w.enableMigrations()
		w.boot()
		moved, from := nameIn(w, 1), w.shards[0]
		mv.freeze([]string{moved}, w.shards[1])
		mv.finish()
		a, b := w.open(1), w.open(2)
		if waits {
			b.acquire(moved, 0)
			w.settle()
		}
		seq := a.acquire(moved, 60_000)
		w.settle()
		if a.poll(); a.pending[seq] != waits {
			t.Fatalf("waits %v: %v", waits, w.events[1])
		}
		if waits {
			a.cancel(seq)
		} else {
			a.release(seq)
		}
		for _, r := range from.liveRegs() {
			from.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
		w.notify(from)
		n := w.nodes[from.leader-1]
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]}) // the push precedes the response
		w.settle()
		if waits {
			b.poll()
			b.release(1)
			w.settle()
		}
		w.checkEmpty(t)
	}
}

// TestUnaryReleaseAfterSourceExpiry checks that a unary release through a new gateway with a stale map reaches a
// migrated hold, although the session has expired in all of the lock's former shards.
func TestUnaryReleaseAfterSourceExpiry(t *testing.T) {
	for i := range 2 {
		moves := 1 + i
		w := newSim(8, 3, 3)
		mv := w.enableMigrations()
		w.boot()
		name := nameIn(w, 1)
		session := w.openSession(t, 1)
		a := w.call(t, 2, &lockv1.AcquireRequest{SessionId: session, Name: name, RequestId: hexID(2)})
		for i := range moves {
			mv.freeze([]string{name}, w.shards[i+1])
			mv.finish()
		}
		for _, s := range w.shards[:moves] {
			for _, r := range s.liveRegs() {
				s.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
			}
		}
		w = w.newGateway()
		w.boot()
		r := w.call(t, 3, &lockv1.ReleaseRequest{
			SessionId: session, Name: name, Token: a.Response.(*lockv1.AcquireResponse).Token,
		})
		if r.Failure != nil {
			t.Errorf("after %d migrations: the release was rejected: %v", moves, r.Failure)
		}
		w.checkEmpty(t)
	}
}

// TestCancelAfterIdleDrop checks that a cancel registers the session again, because a delayed acquire could.
func TestCancelAfterIdleDrop(t *testing.T) {
	w := newSim(8, 1, 3)
	w.boot()
	c := w.openUnary(t)
	c.release(c.acquire("x"))
	w.shards[0].end(c.registration(1), lockv1.LostReason_LOST_REASON_IDLE)
	if a := w.do(t, &lockv1.CancelRequest{SessionId: c.token, Name: "x", Seq: 2}); a.Failure != nil {
		t.Fatal(a.Failure)
	}
	a := w.do(t, &lockv1.AcquireRequest{SessionId: c.token, Name: "x", Seq: 2})
	if reason.Of(a.Failure) != reason.Cancelled {
		t.Errorf("the delayed acquire: got %v, want CANCELLED", a)
	}
}

// TestFrozenForTooLong checks that calls that time out on a frozen lock fail with a retryable FROZEN and
// leave no hold or wait behind.
func TestFrozenForTooLong(t *testing.T) {
	w := newSim(2, 2, 3)
	mv := w.enableMigrations()
	w.boot()
	s := w.openSession(t, 1)
	name := nameIn(w, 1)
	if a := w.call(t, 2, &lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(2)}); a.Failure != nil {
		t.Fatal(a.Failure)
	}
	x := mv.freeze([]string{name}, w.shards[1])
	for i, req := range []any{&lockv1.DescribeRequest{Name: name}, &lockv1.ReleaseRequest{Name: name, Token: 1},
		&lockv1.ReleaseRequest{SessionId: s, Name: name, Token: 1},
		&lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(3)}, &lockv1.ListRequest{}} {
		start := w.now
		w.step(Input{
			Kind: CallStarted, Call: CallID(10 + i), Request: req, GeneratedID: true, Deadline: w.now + time.Second,
		})
		w.run(2 * time.Second)
		as := w.results[CallID(10+i)]
		if len(as) != 1 || reason.Of(as[0].Failure) != reason.Frozen ||
			codes.Code(as[0].Failure.Code) != codes.Unavailable || as[0].Failure.Detail.RetryAfterMs == 0 {
			t.Errorf("%T after %v: %v", req, w.now-start, as)
		}
	}
	mv.importSpan(x)
	mv.endSpan(x)
	d := w.call(t, 20, &lockv1.DescribeRequest{Name: name}).Response.(*lockv1.DescribeResponse)
	if len(d.Holders) != 1 || d.Waiters != 0 || d.Shard != 2 {
		t.Errorf("after the migration: got %v, want one holder and no waiter in shard 2", d)
	}
}

// TestMovedToANewShard migrates holds and waits to a shard that is not in the gateway's map yet.
func TestMovedToANewShard(t *testing.T) {
	w := newSim(4, 3, 3)
	mv := w.enableMigrations()
	whole := w.m
	w.m = proto.CloneOf(w.m)
	w.m.Shards = w.m.Shards[:3] // the meta shard and two more
	w.step(Input{Kind: MapUpdate, Map: w.m, Router: movedRouter{2, nil}})
	for _, n := range w.nodes {
		w.up(n)
	}
	w.m = whole
	names := []string{"a", "b", "c"}
	for _, n := range names {
		id, _ := hashRouter(2).Route(n)
		mv.owners[n] = uint32(id)
	}
	w.settle()
	a, b := w.open(1), w.open(2)
	for _, c := range []*client{a, b} {
		for _, n := range names {
			c.acquire(n, 60_000)
		}
		w.settle()
		c.poll()
	}
	for _, n := range names {
		mv.freeze([]string{n}, w.shards[2])
	}
	mv.finish()
	w.run(300 * time.Millisecond)
	if w.mapRequests == 0 {
		t.Fatal("the gateway did not request a newer map")
	}
	mv.publish()
	w.run(100 * time.Millisecond)
	listed := 0
	for _, e := range a.poll() {
		if inv := e.GetInventory(); inv.GetShard() == 3 {
			listed += len(inv.Holds)
		}
	}
	if listed != len(names) {
		t.Errorf("%d holds were listed at the new shard, want %d", listed, len(names))
	}
	announced := 0
	for _, e := range b.poll() {
		if e.GetWaiting().GetShard() == 3 {
			announced++
		}
	}
	if announced != len(names) {
		t.Errorf("got %d WaitingEvents from the new shard, want %d", announced, len(names))
	}
	for seq := range a.seq {
		a.release(seq + 1)
	}
	w.settle()
	if b.poll(); len(b.tokens) != len(names) {
		t.Errorf("the waiter holds %v, want all locks", b.tokens)
	}
}

// TestRedirectCycle checks that a cycle of MOVED redirects causes a bounded number of attempts.
func TestRedirectCycle(t *testing.T) {
	w := newSim(4, 2, 3)
	w.boot()
	attempts := 0
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if req.GetDescribe() == nil && req.GetAcquire() == nil {
			return nil
		}
		attempts++
		r := reject(codes.FailedPrecondition, "MOVED")
		r.MovedTo = 3 - req.Shard
		return r
	}
	a := w.open(1)
	seq := a.acquire("x", 0)
	w.step(Input{Kind: CallStarted, Call: 1, Request: &lockv1.DescribeRequest{Name: "x"}})
	w.run(time.Second)
	if limit := 2 * 5 * (route.MaxRedirects + 1); attempts > limit || attempts < 2*route.MaxRedirects {
		t.Errorf("%d attempts in a second, want at most %d", attempts, limit)
	}
	w.reject = nil
	w.settle()
	if a.poll(); a.tokens[seq] == 0 || len(w.results[1]) != 1 || w.results[1][0].Failure != nil {
		t.Errorf("after the cycle ended: holds %v, responses %v", a.tokens, w.results[1])
	}
}

// TestKeepAliveDuringMigration checks that every hold, including a migrating one, is listed by a search and has
// at least the lease that it returns.
func TestKeepAliveDuringMigration(t *testing.T) {
	for seed := range uint64(40) {
		w := newSim(seed, 16, 3) // most destinations are new to the session
		mv := w.enableMigrations()
		mv.ttl = 10 * time.Second
		w.boot()
		s := w.openSession(t, 1)
		id, _ := plainSessions{}.Verify(s)
		var names []string
		for i := range 10 {
			names = append(names, fmt.Sprint("n", i))
			if a := w.call(t, CallID(10+i), &lockv1.AcquireRequest{SessionId: s, Name: names[i],
				RequestId: hexID(uint64(i))}); a.Failure != nil {
				t.Fatal(a.Failure)
			}
		}
		for i := range CallID(40) {
			mv.step(names)
			start, call := w.now, 100+i
			w.step(Input{Kind: CallStarted, Call: call, Request: &lockv1.KeepAliveRequest{SessionId: s}})
			for len(w.results[call]) == 0 && w.now < start+6*time.Second {
				if w.rng.IntN(8) == 0 {
					mv.step(names)
				}
				if !w.deliverOne() {
					w.advance(w.now + 5*time.Millisecond)
				}
			}
			r, _ := w.results[call][0].Response.(*lockv1.KeepAliveResponse)
			if len(r.GetHolds()) != len(names) || len(r.UnreachableShards) != 0 {
				t.Fatalf("seed %d: keep-alive %d after %v: %v", seed, i, w.now-start, w.results[call][0])
			}
			lease := start + Time(r.LeaseForMs)*time.Millisecond
			for _, sh := range w.shards {
				for _, g := range sh.regs {
					for _, o := range g.acquires {
						if !g.live || g.sess != id.Session || o.state != stateGranted {
							continue
						}
						if until := g.deadline; until < lease-time.Millisecond {
							t.Fatalf("seed %d: keep-alive %d promised %v, but %s in shard %d has %v",
								seed, i, lease-w.now, o.name, sh.id, until-w.now)
						}
					}
				}
			}
			w.run(time.Duration(w.rng.IntN(3000)) * time.Millisecond)
		}
	}
}
