package worker

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

const findStream = 9

func findReq(waitMS uint64, free uint32, names ...string) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_FindFree{
		FindFree: &nodev1.FindFree{Names: names, WaitMs: waitMS, Free: free},
	}}
}

// blockFind sends a FindFree to the leader of shard 1, where it must block.
func (s *sim) blockFind(req *nodev1.Request) uint64 {
	s.t.Helper()
	id := s.send(s.leader(1), findStream, 1, req)
	s.expectBlocked(id, 20*milli)
	return id
}

func (s *sim) expectBlocked(id uint64, d Time) {
	s.t.Helper()
	s.run(d)
	if r := s.responses[id]; r != nil {
		s.t.Fatalf("got %v, want the call to be blocked", r)
	}
}

func (s *sim) expectFound(id uint64, within Time, want *nodev1.FindFreeResult) {
	s.t.Helper()
	s.until(within, "the response to FindFree", func() bool { return s.responses[id] != nil })
	if r := s.responses[id]; len(r) != 1 || !proto.Equal(r[0].GetFindFree(), want) {
		s.t.Fatalf("got %v, want %v", r, want)
	}
}

// checkNoFinds requires that no FindFree has left a charge or an index entry on a node.
func (s *sim) checkNoFinds(n *simNode) {
	s.t.Helper()
	s.run(300 * milli)
	if used := n.w.watchBudget.Used(); used != 0 {
		s.t.Errorf("%d bytes remain charged", used)
	}
	if l := n.w.byShard[1].leader; l != nil && len(l.finds.calls)+len(l.finds.byName) > 0 {
		s.t.Errorf("%d calls and %d names remain", len(l.finds.calls), len(l.finds.byName))
	}
}

func (c *client) acquireWith(name string, o *lockv1.HoldOptions) uint64 {
	return c.do(c.nextAcquire(name, withOptions(o))).GetAcquire().GetGranted().GetToken()
}

func TestFindFreeWakesWhenNameBecomesFree(t *testing.T) {
	const tick = 120 * milli
	release := func(c *client, token uint64) { c.release(1, "x", token) }
	closeSession := func(c *client, _ uint64) { c.do(c.closeReq(lockv1.LostReason_LOST_REASON_CLOSED, "", "")) }
	for name, tc := range map[string]struct {
		options *lockv1.HoldOptions
		end     func(c *client, token uint64)
		// The name is still busy for notBefore after the end of its hold, and is then reported within the given time.
		notBefore, within Time
	}{
		"release":        {end: release, within: 10 * milli},
		"forced release": {end: func(c *client, _ uint64) { c.s.forceRelease("x") }, within: 10 * milli},
		"close":          {end: closeSession, within: tick},
		"expiry":         {end: func(*client, uint64) {}, notBefore: 1900 * milli, within: 300 * milli},
		"lock-delay":     {&lockv1.HoldOptions{LockDelayMs: 1000}, func(*client, uint64) {}, 2900 * milli, 400 * milli},
		"minimum hold":   {&lockv1.HoldOptions{MinHoldMs: 1000}, release, 900 * milli, 2 * tick},
		"minimum hold after a close": {
			&lockv1.HoldOptions{MinHoldMs: 1000}, closeSession, 900 * milli, 2 * tick,
		},
		"reservation": {&lockv1.HoldOptions{MinHoldMs: 1000, ReservationKey: 7}, release, 900 * milli, 2 * tick},
		"shortened minimum hold": {&lockv1.HoldOptions{MinHoldMs: 60_000}, func(c *client, token uint64) {
			release(c, token)
			q := &nodev1.SetMinHold{Name: "x", Token: token, MinHoldMs: 500, Seq: 1}
			c.do(&nodev1.Request{Op: &nodev1.Request_SetMinHold{SetMinHold: q}})
		}, 400 * milli, 2 * tick},
		"minimum hold whose waiter gives up": {&lockv1.HoldOptions{MinHoldMs: 1000}, func(c *client, token uint64) {
			c.mustWait(c.acquireReq(2, "x", 300))
			release(c, token)
		}, 900 * milli, 2 * tick},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 4, 3, 1)
			n := s.waitLeader(1)
			s.client(1, 600_000).mustAcquire("busy")
			c := s.client(1, 2000)
			token := c.acquireWith("x", tc.options)
			id := s.blockFind(findReq(30_000, 1, "busy", "x", "free"))
			tc.end(c, token)
			if tc.notBefore > 0 {
				s.expectBlocked(id, tc.notBefore)
			}
			s.expectFound(id, tc.within, &nodev1.FindFreeResult{Free: []uint32{1, 2}})
			s.checkNoFinds(n)
		})
	}
}

func TestFindFreeBlocksOnlyWhileCountIsCurrent(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	free := &nodev1.FindFreeResult{Free: []uint32{0}}
	s.expectFound(s.send(n, findStream, 1, findReq(0, 1, "x")), 20*milli, free)
	s.expectFound(s.send(n, findStream, 1, findReq(30_000, 0, "x")), 20*milli, free)
	s.expectFound(s.blockFind(findReq(500, 1, "x")), 600*milli, free)

	id := s.blockFind(findReq(30_000, 1, "x"))
	s.client(1, 60_000).mustAcquire("x")
	s.expectFound(id, 10*milli, &nodev1.FindFreeResult{Contended: []uint32{0}})
	s.checkNoFinds(n)
}

// Callers that queue at a name keep it from ever being free, whether they hold it or reserve it. A claim does not.
func TestFindFreeReportsNameThatGoesToWaiter(t *testing.T) {
	reserve := &lockv1.HoldOptions{MinHoldMs: 1000, ReservationKey: 7}
	for name, options := range map[string]*lockv1.HoldOptions{"hold": nil, "reservation": reserve} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 4, 3, 1)
			s.waitLeader(1)
			c, waiter := s.client(1, 60_000), s.client(1, 60_000)
			token := c.acquireWith("x", reserve)
			c.release(c.seq, "x", token)
			id := s.blockFind(findReq(30_000, 0, "x"))
			waiter.mustWait(waiter.nextAcquire("x", func(q *nodev1.Acquire) {
				q.WaitMs, q.Options = 60_000, encodeOptions(options)
			}))
			claim := c.acquireWith("x", &lockv1.HoldOptions{ReservationKey: 7, Claim: token})
			if claim == 0 {
				t.Fatal("the claim failed")
			}
			c.release(c.seq, "x", claim)
			s.expectBlocked(id, 800*milli)
			s.expectFound(id, 300*milli, &nodev1.FindFreeResult{Contended: []uint32{0}})
		})
	}
}

func TestFindFreeDuringMigration(t *testing.T) {
	h := newMigrationFixture(t, 42, 60_000)
	free := h.nameIn(1, len(h.names))
	id := h.blockFind(findReq(30_000, 1, free))
	n := h.freeze()
	h.expectFound(id, 120*milli, new(nodev1.FindFreeResult))

	id = h.blockFind(findReq(30_000, 0, free))
	h.stepNet.lose = nil
	h.finish(5 * second)
	h.expectFound(id, 120*milli, &nodev1.FindFreeResult{Elsewhere: []uint32{0}, MovedTo: []uint32{2}})
	h.checkNoFinds(n)
}

func TestFindFreeEndsWithItsLeaderOrStream(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	s.blockFind(findReq(30_000, 1, "x"))
	n.in.StreamsClosed = append(n.in.StreamsClosed, findStream)
	s.checkNoFinds(n)

	id := s.send(n, findStream+1, 1, findReq(30_000, 1, "x"))
	s.expectBlocked(id, 20*milli)
	s.partition(n.id)
	s.until(5*second, "the step-down", func() bool { return s.responses[id] != nil })
	if r := s.responses[id]; len(r) != 1 || codes.Code(r[0].Failure.GetCode()) != codes.Unavailable {
		t.Errorf("got %v, want a retry at the next leader", r)
	}
	s.checkNoFinds(n)
}

func TestFindFreesOfManyNamesAreBounded(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n, names := s.waitLeader(1), make([]string, lockv1.MaxFindNames)
	for i := range names {
		names[i] = fmt.Sprint(i)
	}
	if f := s.do(1, findStream, findReq(0, 0, append(names, "more")...)).Failure; f.GetDetail().GetField() != "names" {
		t.Errorf("too many names: got %v", f)
	}
	var ids []uint64
	for range 200 {
		ids = append(ids, s.send(n, findStream, 1, findReq(30_000, lockv1.MaxFindNames, names...)))
	}
	s.run(second)
	blocked := slices.DeleteFunc(ids, func(id uint64) bool { return s.responses[id] != nil })
	if len(blocked) < 20 || len(blocked)*len(names)*foundNameBytes > n.w.cfg.Limits.WatchBytes {
		t.Errorf("%d calls are blocked", len(blocked))
	}
	s.trace = func(_ *simNode, _ *Input, out *Output) {
		if len(out.Replies) > 10 {
			t.Fatalf("a step has %d replies", len(out.Replies))
		}
	}
	s.client(1, 60_000).mustAcquire("0")
	s.run(second)
	if i := slices.IndexFunc(blocked, func(id uint64) bool { return len(s.responses[id]) != 1 }); i >= 0 {
		t.Errorf("call %d got %d responses", i, len(s.responses[blocked[i]]))
	}
	s.checkNoFinds(n)
}

func TestDescribeShowsWaitingPools(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	wait := func(waitMS uint64, pool *lockv1.Pool) uint64 {
		req := findReq(waitMS, 2, "x", "y")
		req.GetFindFree().Pool = pool
		return s.blockFind(req)
	}
	newest := &lockv1.Pool{Turn: "turn", Size: 2, Count: 2}
	wait(300, nil)
	wait(300, &lockv1.Pool{Turn: "turn", Size: 2, Count: 1})
	id := wait(300, newest)
	s.until(second, "the end of the round", func() bool { return s.responses[id] != nil })
	// The pool remains visible until the gateway has asked again.
	if pools := s.describeNow("y").Pools; len(pools) != 1 || !proto.Equal(pools[0], newest) {
		t.Errorf("got %v, want %v", pools, newest)
	}
	s.run(2 * second) // that pool lapses
	for i := range maxPools + 1 {
		wait(1000, &lockv1.Pool{Turn: fmt.Sprint(i)})
		x, waiting := s.describeNow("x"), i+1
		if len(x.Pools) != min(waiting, maxPools) || x.PoolsTruncated != (waiting > maxPools) {
			t.Errorf("of %d pools, %d are listed; truncated: %v", waiting, len(x.Pools), x.PoolsTruncated)
		}
	}
	if other := s.describeNow("other").Pools; other != nil {
		t.Errorf("got %v for another name", other)
	}
	s.run(second)
	s.checkNoFinds(n)
}
