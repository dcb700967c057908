package core

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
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
		var cs []*streamClient
		for i := range 4 {
			c := w.open(StreamID(i + 1))
			cs = append(cs, c)
			for _, n := range names {
				c.acquire(n, 60_000)
			}
			w.settle()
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
				c.start(c.repeatOf(seq))
			}
		}
		mv.finish()
		w.settleAndRepeat(cs...)
		for i, c := range cs {
			if len(c.tokens) != len(names) {
				t.Fatalf("seed %d: client %d holds %v, want all %d names; failures: %v",
					seed, i+1, c.tokens, len(names), c.failures)
			}
			for _, later := range cs[i+1:] {
				if len(later.tokens) != 0 || len(later.pending) != len(names) {
					t.Fatalf("seed %d: client %d holds %v and waits for %v before its turn",
						seed, later.id, later.tokens, later.pending)
				}
			}
			c.releaseAll()
			w.settleAndRepeat(cs...)
		}
		w.checkEmpty(t)
		for _, c := range cs {
			c.disconnect()
		}
		w.checkNoLeaks(t)
	}
}

// TestRenewalsFollowMigrations checks that a session with the minimum TTL loses no hold while its locks migrate
// continuously, and the gateway keeps its first map.
func TestRenewalsFollowMigrations(t *testing.T) {
	w := newSim(5, 4, 3)
	mv := w.enableMigrations()
	mv.ttl = lockv1.MinTTL
	w.boot()
	c := w.openUnary(t)
	var names []string
	for i := range 30 {
		names = append(names, fmt.Sprint("n", i))
		c.acquire(names[i])
	}
	const stepInterval = 30 * time.Millisecond
	for range 50 {
		if renewed, _ := c.renew(); len(renewed) != len(names) {
			t.Fatalf("%d of %d holds were renewed after %v", len(renewed), len(names), w.now)
		}
		for range mv.ttl / 3 / stepInterval {
			mv.step(names)
			w.run(stepInterval)
			if n := mv.expire(); n > 0 {
				t.Fatalf("%d holds expired after %v", n, w.now)
			}
		}
	}
	if len(mv.owners) < len(names)/2 {
		t.Errorf("only %d locks have migrated", len(mv.owners))
	}
}

// TestCloseDuringMigration closes a session at each step of a migration, and checks that no shard keeps a
// registration, hold or wait of it.
func TestCloseDuringMigration(t *testing.T) {
	for _, how := range []string{"tags", "search", "revoke"} {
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
				id := a.session()
				x, y := mv.freeze([]string{held}, w.shards[2]), mv.freeze([]string{taken}, w.shards[2])
				step := []func(){func() { mv.importSpan(x); mv.importSpan(y) }, func() { mv.endSpan(x); mv.endSpan(y) }}
				for _, f := range step[:before] {
					f()
				}
				call := w.start(map[string]proto.Message{
					"tags":   &lockv1.CloseSessionRequest{SessionId: a.token, Tags: a.closeByTag().Tags},
					"search": &lockv1.CloseSessionRequest{SessionId: a.token},
					"revoke": &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id[:]), Reason: "test"},
				}[how])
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
				if f := w.await(t, call).Failure; f != nil {
					t.Fatalf("%s, %d steps before and %d messages between: %v", how, before, between, f)
				}
				for _, s := range w.shards {
					for _, r := range s.regs {
						if r.live && r.sess == id {
							t.Errorf("%s, %d steps before and %d messages between: the session is still registered "+
								"in shard %d", how, before, between, s.id)
						}
					}
				}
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
		if a.tokens[free] == 0 {
			t.Error("an acquire of an unfrozen lock was blocked")
		}
		w.run(500 * time.Millisecond)
		if !a.pending[again] {
			t.Errorf("an acquire of a frozen lock completed: %v", a.finals)
		}
		if attempts < 60 || attempts > 120 {
			t.Errorf("2 requests were sent %d times in %v, want once in 10 ms each", attempts, w.now-start)
		}
		if !aborted {
			mv.importSpan(x)
		}
		mv.endSpan(x)
		w.run(30 * time.Millisecond)
		if a.tokens[again] == 0 {
			t.Errorf("aborted=%v: the acquire overtook the release: %v", aborted, a.finals)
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
		if a.tokens[again] == 0 {
			t.Errorf("an acquire overtook a delayed release: %v", a.finals)
		}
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
		wait := uint64(60_000)
		w.begin(2, Call{Request: &lockv1.AcquireRequest{
			SessionId: w.openSession(t, 1), Name: name, RequestId: idUnless(ownID, 2), WaitMs: &wait,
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

// TestReleaseAfterSourceExpiry sends a release or cancel to a migration's source, using a stale map, after the
// registration there has expired. The operation must still take effect in the destination.
func TestReleaseAfterSourceExpiry(t *testing.T) {
	for _, waits := range []bool{false, true} {
		w := newSim(8, 2, 3)
		mv := w.enableMigrations()
		w.boot()
		moved, from := nameIn(w, 1), w.shards[0]
		a, b := w.open(1), w.open(2)
		if waits {
			b.acquire(moved, 0)
			w.settle()
		}
		seq := a.acquire(moved, 60_000)
		w.settle()
		mv.move(moved, 2)
		w.settle()
		if a.pending[seq] != waits {
			t.Fatalf("waits %v: %v", waits, a.finals)
		}
		for _, r := range from.liveRegs() {
			from.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
		if waits {
			a.cancel(seq)
		} else {
			a.release(seq)
		}
		w.settle()
		if waits {
			b.release(1)
			w.settle()
		}
		w.checkEmpty(t)
	}
}

// TestReleaseAfterSeveralMigrations checks that a release through a new gateway with a stale map reaches a
// migrated hold, although the session has expired in all of the lock's former shards.
func TestReleaseAfterSeveralMigrations(t *testing.T) {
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
	w.shards[0].end(c.registration(1), endedIdle)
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
	for i, req := range []proto.Message{&lockv1.DescribeRequest{Name: name},
		&lockv1.ReleaseRequest{Name: name, Token: 1},
		&lockv1.ReleaseRequest{SessionId: s, Name: name, Token: 1},
		&lockv1.AcquireRequest{SessionId: s, Name: name}, &lockv1.ListRequest{}} {
		start := w.now
		w.begin(unaryID(10+i), Call{Request: req, Deadline: w.now + time.Second})
		w.run(2 * time.Second)
		as := w.results[unaryID(10+i)]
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
	for _, c := range []*streamClient{a, b} {
		for _, n := range names {
			c.acquire(n, 60_000)
		}
		w.settle()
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
	for _, c := range []*streamClient{a, b} {
		for seq, request := range c.acquires {
			text := c.tags[seq]
			if c == a {
				holds := []*lockv1.HoldRef{{Name: request.Name, Token: c.tokens[seq]}}
				text = c.do(t, &lockv1.KeepAliveRequest{Holds: holds}).GetKeepAlive().GetHolds()[0].Tag
			}
			if got, _ := decodeTag(text); got.shard != 3 {
				t.Errorf("client %d has the tag %#v for %s, want one of the new shard", c.id, got, request.Name)
			}
		}
	}
	a.releaseAll()
	w.settle()
	if len(b.tokens) != len(names) {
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
	w.begin(1, Call{Request: &lockv1.DescribeRequest{Name: "x"}})
	w.run(time.Second)
	if limit := 2 * 5 * (route.MaxRedirects + 1); attempts > limit || attempts < 2*route.MaxRedirects {
		t.Errorf("%d attempts in a second, want at most %d", attempts, limit)
	}
	w.reject = nil
	w.settle()
	if a.tokens[seq] == 0 || len(w.results[1]) != 1 || w.results[1][0].Failure != nil {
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
			if a := w.call(t, unaryID(10+i), &lockv1.AcquireRequest{SessionId: s, Name: names[i],
				RequestId: hexID(uint64(i))}); a.Failure != nil {
				t.Fatal(a.Failure)
			}
		}
		for i := range unaryID(40) {
			mv.step(names)
			start, call := w.now, 100+i
			w.begin(call, Call{Request: &lockv1.KeepAliveRequest{SessionId: s}})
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
