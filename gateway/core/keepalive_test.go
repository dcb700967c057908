package core

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

const (
	held    = lockv1.HoldState_HOLD_STATE_HELD
	lost    = lockv1.HoldState_HOLD_STATE_LOST
	unknown = lockv1.HoldState_HOLD_STATE_UNKNOWN
)

// transit bounds the simulated time that the messages of one call take.
const transit = 10 * time.Millisecond

func checkStates(t *testing.T, r *lockv1.KeepAliveResponse, want ...lockv1.HoldState) {
	t.Helper()
	matches := func(h *lockv1.HoldStatus, s lockv1.HoldState) bool {
		return h.State == s && (h.Tag != "") == (s == held)
	}
	if !slices.EqualFunc(r.Holds, want, matches) {
		t.Fatalf("got %v, want the states %v, and a tag only for a held one", r, want)
	}
}

// checkRenewed checks that a response renews exactly the tags of the holds, and reports no change.
func checkRenewed(t *testing.T, r *lockv1.KeepAliveResponse, holds ...*clientHold) {
	t.Helper()
	var want []string
	for _, h := range holds {
		want = append(want, h.tag)
	}
	slices.Sort(want)
	if !slices.Equal(slices.Sorted(slices.Values(r.RenewedTags)), want) || len(r.ChangedTags) != 0 {
		t.Errorf("got %v, want the renewed tags %v", r, want)
	}
}

// intercept removes the Renew messages that are in transit to a node.
func (n *modelNode) intercept() []*nodev1.Renew {
	renew := n.renew
	n.renew = nil
	return renew
}

func FuzzTag(f *testing.F) {
	f.Add(uint32(1), uint64(1790000000000), uint64(1790000000003), "AQEB")
	f.Add(uint32(math.MaxUint32), uint64(math.MaxUint64), uint64(math.MaxInt64), "gICAgBABAA")
	f.Add(uint32(0), uint64(5), uint64(0), "")
	f.Fuzz(func(t *testing.T, id uint32, registration, epoch uint64, text string) {
		want := tag{shard.ID(id), registration, epoch}
		if got, ok := decodeTag(want.String()); ok != (id != 0) || ok && got != want {
			t.Errorf("%#v was decoded as %#v, %v", want, got, ok)
		}
		for _, damaged := range []string{want.String() + "AA", want.String()[:2], want.String() + "="} {
			if _, ok := decodeTag(damaged); ok {
				t.Errorf("%q was accepted", damaged)
			}
		}
		if got, ok := decodeTag(text); ok && got.shard == 0 {
			t.Errorf("%q refers to the meta shard", text)
		}
	})
}

// The cost of a KeepAlive depends on the nodes in use, even at a gateway that has never seen the session.
func TestKeepAliveSendsOneRenewPerNode(t *testing.T) {
	w := newSim(24, 64, 4)
	w.boot()
	c := w.openUnary(t)
	var holds []*clientHold
	for i := range uint32(10) { // more than fit in one byte of Renewed.unchanged
		holds = append(holds, c.acquireIn(4*i+1, 4*i+2)...)
	}
	c.w = w.newGateway()
	c.w.boot()
	request := c.byTag()
	request.ChecksumBelow = 17
	call := c.w.start(request)
	for i, n := range c.w.nodes {
		if want := []int{1, 1, 0, 0}[i]; len(n.renew) != want || len(n.in) != 0 {
			t.Fatalf("node %d got %v and %v, want %d Renew and no request", n.id, n.renew, n.in, want)
		}
		for _, r := range n.renew {
			if len(r.Tags) != 10 || r.ChecksumBelow != 17 || r.Tags[0].Checksum != n.id || r.Account != "c" {
				t.Errorf("node %d got %v, want ten tags with their checksums, and the client's account", n.id, r)
			}
		}
	}
	r := success[lockv1.KeepAliveResponse](t, c.w.await(t, call))
	checkRenewed(t, r, holds...)
	if r.LeaseForMs != millis(lockv1.DefaultTTL) {
		t.Errorf("got a lease of %d ms, want the TTL", r.LeaseForMs)
	}
}

// After a third of the TTL, a KeepAlive still takes the results of what it has sent, but sends nothing more (G6).
func TestKeepAliveListensForLateResults(t *testing.T) {
	late := renewalTimeout(lockv1.DefaultTTL) + time.Second
	for _, byName := range []bool{false, true} {
		for _, reconnect := range []bool{false, true} {
			t.Run(fmt.Sprintf("by name %t, reconnect %t", byName, reconnect), func(t *testing.T) {
				w, _ := newCluster(1)
				c, n := w.openUnary(t), w.nodes[0]
				hold, request := c.acquireIn(1)[0], c.byTag()
				if byName {
					request.Tags, request.Holds = nil, []*lockv1.HoldRef{{Name: hold.name, Token: hold.token}}
				}
				start, call := w.now, w.start(request)
				renew, checks := n.intercept(), n.in
				n.in = nil
				w.run(late)
				if reconnect {
					w.down(n)
					w.up(n)
					w.run(time.Second / 2)
					if len(n.renew)+len(n.in) > 0 {
						t.Fatal("the gateway has sent the renewal again")
					}
				} else {
					n.renew, n.in = renew, checks
				}
				r := success[lockv1.KeepAliveResponse](t, w.await(t, call))
				held := len(r.Holds) > 0 && r.Holds[0].State == lockv1.HoldState_HOLD_STATE_HELD
				if renewed := held || len(r.RenewedTags) > 0; renewed == reconnect || w.now-start > late+time.Second/2 {
					t.Errorf("got %v after %v", r, w.now-start)
				}
				w.checkNoLeaks(t)
			})
		}
	}
}

func TestKeepAliveStopsWaitingForStraggler(t *testing.T) {
	const rtt = 200 * time.Millisecond
	straggler := stragglerTimeout(lockv1.DefaultTTL)
	for name, tc := range map[string]struct {
		rtt     Time
		silent  int // the number of nodes, from the last one
		timeout Time
	}{
		"local":     {0, 1, straggler},
		"remote":    {rtt, 1, straggler + 4*rtt},
		"no result": {0, 2, listenTimeout(lockv1.DefaultTTL)},
	} {
		t.Run(name, func(t *testing.T) {
			w, _ := newCluster(2)
			c := w.openUnary(t)
			holds := c.acquireIn(1, 2)
			w.step(Input{Kind: NodeFrame, Node: 2, Response: &nodev1.ExchangeResponse{}, RTT: tc.rtt})
			start, call := w.now, w.start(c.byTag())
			late := w.nodes[1].renew
			for _, n := range w.nodes[2-tc.silent:] {
				n.intercept()
			}
			checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, call)), holds[:2-tc.silent]...)
			if took := w.now - start; took < tc.timeout || took > tc.timeout+transit {
				t.Errorf("the response came after %v, want %v", took, tc.timeout)
			}

			// The late result must not count for the next call (G10).
			call = w.start(c.byTag())
			w.nodes[1].renew = late
			checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, call)), holds[0])
			w.checkNoLeaks(t)
		})
	}
}

// A leader that is slow at every renewal is waited for, because a client would send it an omitted tag again.
func TestKeepAliveWaitsForSlowLeader(t *testing.T) {
	const ttl, gap = lockv1.DefaultTTL, 100 * time.Millisecond
	const slow = 15 * gap
	for name, tc := range map[string]struct {
		usual, delay Time // of the second leader's earlier results, and of its result in this call
		silent       bool // it sends no other frames meanwhile
		renewed      int
	}{
		"as slow as usual":   {slow, slow, false, 2},
		"slower than usual":  {0, stragglerTimeout(ttl) + gap, false, 1},
		"client would hedge": {slow, slowLeaderTimeout(ttl) + gap, false, 1},
		"silent":             {slow, stragglerTimeout(ttl) + gap, true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			w, _ := newCluster(2)
			c := w.openUnary(t)
			holds := c.acquireIn(1, 2)
			renew := func(delay Time, silent bool, delayed ...*modelNode) *lockv1.KeepAliveResponse {
				w.run(forwardInterval)
				call := w.start(c.byTag())
				var renewals [][]*nodev1.Renew
				for _, n := range delayed {
					renewals = append(renewals, n.intercept())
				}
				for w.deliverOne() {
				}
				for range delay / gap { // run would make every node send pings
					w.now += gap
					w.step(Input{Kind: Tick})
					if !silent {
						w.step(Input{Kind: NodeFrame, Node: 2, Response: &nodev1.ExchangeResponse{}})
					}
				}
				for i, n := range delayed {
					n.renew = renewals[i]
				}
				return success[lockv1.KeepAliveResponse](t, w.await(t, call))
			}
			checkRenewed(t, renew(tc.usual, false, w.nodes...), holds...)
			checkRenewed(t, renew(tc.delay, tc.silent, w.nodes[1]), holds[:tc.renewed]...)
			w.settle()
			w.checkNoLeaks(t)
		})
	}
}

// The holds of a changed tag are not renewed yet, so a remote shard must not use up their lease.
func TestChangedTagDoesNotWaitForRemoteShard(t *testing.T) {
	w, _ := newCluster(2)
	c := w.openUnary(t)
	released := c.acquireIn(1, 2)[0]
	w.do(t, &lockv1.ReleaseRequest{Name: released.name, Token: released.token})
	w.step(Input{Kind: NodeFrame, Node: 2, Response: &nodev1.ExchangeResponse{}, RTT: 300 * time.Millisecond})
	start, call := w.now, w.start(c.byTag())
	w.nodes[1].intercept()
	r := success[lockv1.KeepAliveResponse](t, w.await(t, call))
	if took := w.now - start; len(r.ChangedTags) != 1 || took > stragglerTimeout(lockv1.DefaultTTL)+transit {
		t.Errorf("got %v after %v", r, took)
	}
}

// A client names the holds of a late tag with less than a fifth of their lease left. If some have migrated, their old
// shard in a lost region must not use that up. A remote shard that works still has time to respond.
func TestNamedHoldsWaitOneRoundTrip(t *testing.T) {
	const rtt = 400 * time.Millisecond
	w, _ := newCluster(2)
	c := w.openUnary(t)
	request := &lockv1.KeepAliveRequest{SessionId: c.byTag().SessionId}
	for _, h := range c.acquireIn(1, 2) {
		request.Holds = append(request.Holds, &lockv1.HoldRef{Name: h.name, Token: h.token})
	}
	w.step(Input{Kind: NodeFrame, Node: 2, Response: &nodev1.ExchangeResponse{}, RTT: rtt})
	start, call := w.now, w.start(request)
	w.nodes[1].in = nil
	r := success[lockv1.KeepAliveResponse](t, w.await(t, call))
	took := w.now - start
	if r.Holds[0].State != lockv1.HoldState_HOLD_STATE_HELD || took < 2*rtt || took > lockv1.DefaultTTL/9 {
		t.Errorf("got %v after %v", r, took)
	}
}

// Each result restarts the wait, so shards that respond one after another are all included.
func TestKeepAliveWaitsWhileResultsArrive(t *testing.T) {
	w, _ := newCluster(3)
	c := w.openUnary(t)
	holds := c.acquireIn(1, 2, 3)
	call := w.start(c.byTag())
	delayed := [][]*nodev1.Renew{w.nodes[1].intercept(), w.nodes[2].intercept()}
	for i, renew := range delayed {
		w.run(stragglerTimeout(lockv1.DefaultTTL) - transit)
		w.nodes[i+1].renew = renew
	}
	checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, call)), holds...)
}

// The results that were on their way when the gateway paused arrive just after it resumes. A response without them
// would put the clients with the least lease left behind the renewals of all others.
func TestKeepAliveOutlastsPause(t *testing.T) {
	const ttl = lockv1.DefaultTTL
	for name, tc := range map[string]struct {
		pauses          []Time
		before, renewed int // the results before the pause, and in the response
	}{
		"straggler":    {[]Time{ttl / 4}, 1, 2},
		"both timers":  {[]Time{ttl / 2}, 1, 2},
		"no result":    {[]Time{ttl / 2}, 0, 2},
		"second pause": {[]Time{ttl / 2, ttl / 2}, 1, 1},
		"dead shard":   {[]Time{ttl / 2, stragglerTimeout(ttl)}, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			w, _ := newCluster(2)
			c := w.openUnary(t)
			holds := c.acquireIn(1, 2)
			call := w.start(c.byTag())
			var delayed [][]*nodev1.Renew
			for _, n := range w.nodes[tc.before:] {
				delayed = append(delayed, n.intercept())
			}
			w.run(stragglerTimeout(ttl) / 2)
			for _, pause := range tc.pauses {
				w.now += pause
				w.step(Input{Kind: Tick})
			}
			for i, n := range w.nodes[tc.before:] {
				n.renew = delayed[i]
			}
			checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, call)), holds[:tc.renewed]...)
			w.settle()
			w.checkNoLeaks(t)
		})
	}
}

func TestKeepAlivesShareFrames(t *testing.T) {
	w, _ := newCluster(1)
	c := w.openUnary(t)
	holds := c.acquireIn(1)
	w.run(forwardInterval)
	n := w.nodes[0]
	w.start(c.byTag())
	if len(n.renew) != 1 {
		t.Fatalf("got %v, want the first renewal at once", n.renew)
	}
	const gap = 5 * time.Millisecond
	var calls []unaryID
	for range 3 {
		w.now += gap
		calls = append(calls, w.start(c.byTag()))
	}
	w.abort(calls[1])
	if len(n.renew) != 1 {
		t.Fatalf("got %v, want no further renewal within the interval", n.renew)
	}
	w.now += forwardInterval - 3*gap
	w.step(Input{Kind: Tick})
	if len(n.renew) != 3 {
		t.Fatalf("got %v, want those of the connected callers", n.renew)
	}
	checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, calls[0])), holds...)
	checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, calls[2])), holds...)
	w.settle()
	w.checkNoLeaks(t)
}

func TestKeepAliveResendsAfterRouteChange(t *testing.T) {
	announce := func(w *sim, node uint64) {
		w.elect(w.shards[0], node)
		hints := []*nodev1.LeaderHint{w.hint(w.shards[0])}
		w.step(Input{Kind: NodeFrame, Node: 3, Response: &nodev1.ExchangeResponse{Leaders: hints}})
	}
	for name, change := range map[string]func(w *sim){
		"new leader":  func(w *sim) { announce(w, 3) },
		"re-election": func(w *sim) { announce(w, 1) },
		"reconnect":   func(w *sim) { w.up(w.nodes[0]) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newSim(1, 2, 3)
			w.boot()
			c := w.openUnary(t)
			holds := c.acquireIn(1, 2)
			call := w.start(c.byTag())
			w.nodes[0].intercept()
			unaffected := w.nodes[1].intercept()
			const delay = 300 * time.Millisecond
			w.run(delay)
			change(w)
			w.now += resendDelay
			w.step(Input{Kind: Tick})
			resent := slices.Concat(w.nodes[0].renew, w.nodes[1].renew, w.nodes[2].renew)
			if len(resent) != 1 || len(resent[0].Tags) != 1 {
				t.Errorf("got %v, want only the tag of shard 1 again", resent)
			}
			w.nodes[1].renew = append(w.nodes[1].renew, unaffected...)
			checkRenewed(t, success[lockv1.KeepAliveResponse](t, w.await(t, call)), holds...)
			w.checkNoLeaks(t)
		})
	}
}

func TestKeepAliveFollowsLeaderHint(t *testing.T) {
	w := newSim(1, 1, 3)
	w.boot()
	c := w.openUnary(t)
	h := c.acquire("x")
	w.shards[0].term, w.shards[0].leader = 9, 2 // no node announces it
	checkRenewed(t, c.keepAlive(c.byTag()), h)
}

func TestTagOfRemovedShard(t *testing.T) {
	for _, during := range []bool{false, true} {
		w, _ := newCluster(2)
		c := w.openUnary(t)
		holds := c.acquireIn(1, 2)
		w.down(w.nodes[1])
		if !during {
			w.removeLastShard()
		}
		call := w.start(c.byTag())
		if during {
			w.removeLastShard()
		}
		want := &lockv1.KeepAliveResponse{
			LeaseForMs: 10_000, RenewedTags: []string{holds[0].tag},
			ChangedTags: []*lockv1.ChangedTag{{Tag: holds[1].tag}},
		}
		if got := success[lockv1.KeepAliveResponse](t, w.await(t, call)); !proto.Equal(got, want) {
			t.Errorf("removed during the call %v: got %v, want %v", during, got, want)
		}
		if a := w.do(t, c.closeByTag()); a.Failure != nil || c.registration(1) != nil {
			t.Errorf("close: got %v, want the remaining shard closed", a)
		}
		delete(c.holds, holds[0].seq)
		if a := w.do(t, c.closeByTag()); a.Failure != nil {
			t.Errorf("close of only the removed shard: %v", a.Failure)
		}
		w.checkNoLeaks(t)
	}
}

// A gateway whose map lacks a new shard must not report its tags as changed, or its registrations as closed.
func TestTagOfUnknownShard(t *testing.T) {
	w, _ := newCluster(2)
	c := w.openUnary(t)
	holds := c.acquireIn(1, 2)
	g := w.newGateway()
	g.m = proto.CloneOf(w.m)
	g.m.Generation, g.m.Shards, g.m.NextShardId = 0, g.m.Shards[:2], 2
	g.boot()
	c.w = g

	checkRenewed(t, c.keepAlive(c.byTag()), holds[0])
	if g.mapRequests == 0 {
		t.Error("the gateway did not request a newer map")
	}
	if a := g.do(t, c.closeByTag()); reason.Of(a.Failure) != reason.NoMap {
		t.Errorf("close: got %v, want NO_MAP", a)
	}
	call := g.start(c.byTag())
	g.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(2)})
	checkRenewed(t, success[lockv1.KeepAliveResponse](t, g.await(t, call)), holds...)
	g.checkNoLeaks(t)
}

func TestChangedTag(t *testing.T) {
	w, _ := newCluster(1)
	c := w.openUnary(t)
	kept, released := c.acquire("a"), c.acquire("b")
	w.do(t, &lockv1.ReleaseRequest{Name: released.name, Token: released.token})
	r := c.keepAlive(c.byTag())
	if len(r.RenewedTags) != 0 || len(r.ChangedTags) != 1 || r.ChangedTags[0].Tag != kept.tag ||
		!slices.Equal(r.ChangedTags[0].Affected, []uint64{released.seq}) {
		t.Fatalf("got %v, want a changed tag that affects only the released hold", r)
	}
	kept.tag = r.ChangedTags[0].NextTag
	checkStates(t, c.keepAlive(c.byName(released, kept)), lost, held)
	delete(c.holds, released.seq)
	checkRenewed(t, c.keepAlive(c.byTag()), kept)

	w.shards[0].end(c.registration(1), lockv1.LostReason_LOST_REASON_REVOKED)
	if r := c.keepAlive(c.byTag()); len(r.ChangedTags) != 1 || r.ChangedTags[0].NextTag != "" {
		t.Errorf("after a revocation: got %v, want a changed tag without a successor", r)
	}
	want := &lockv1.HoldStatus{Name: kept.name, Token: kept.token, State: lost,
		Reason: lockv1.LostReason_LOST_REASON_REVOKED, Actor: "op", Comment: "test"}
	if got := c.keepAlive(c.byName(kept)).Holds[0]; !proto.Equal(got, want) {
		t.Errorf("after a revocation: got %v, want %v", got, want)
	}
}

// Only the node that received a Renew can answer it, and a tag gets one result however often it is answered.
func TestResultsOfTags(t *testing.T) {
	w, _ := newCluster(2)
	c := w.openUnary(t)
	holds := c.acquireIn(1, 2)
	call := w.start(c.byTag())
	number, second := w.nodes[0].intercept()[0].Number, w.nodes[1].intercept()
	respond := func(node uint64, r *nodev1.Renewed) {
		r.Number = number
		w.step(Input{Kind: NodeFrame, Node: node, Response: &nodev1.ExchangeResponse{Renewed: []*nodev1.Renewed{r}}})
	}
	first, _ := decodeTag(holds[0].tag)
	orphans := []*lockv1.Orphan{{Name: "orphan", Seq: 7}}
	respond(2, &nodev1.Renewed{Tags: []*nodev1.TagResult{{}}})
	respond(1, &nodev1.Renewed{Tags: []*nodev1.TagResult{{Entry: 1}}})
	respond(1, &nodev1.Renewed{Unchanged: []byte{1}, Tags: []*nodev1.TagResult{{Epoch: first.epoch, Orphans: orphans}}})
	respond(1, &nodev1.Renewed{Tags: []*nodev1.TagResult{{}}})
	w.nodes[1].renew = second
	r := success[lockv1.KeepAliveResponse](t, w.await(t, call))
	checkRenewed(t, r, holds...)
	if len(r.Orphans) != 1 || r.Orphans[0].Seq != 7 {
		t.Errorf("got the orphans %v, want %v", r.Orphans, orphans)
	}
}

// The gateway keeps its first map, so each hold check starts at the former owner.
func TestNamedHoldFollowsMigrations(t *testing.T) {
	w, mv := newCluster(3)
	c := w.openUnary(t)
	h := c.acquireIn(1)[0]
	mv.freeze([]string{h.name}, w.shards[1])
	checkStates(t, c.keepAlive(c.byName(h)), held)
	mv.finish()
	mv.move(h.name, 3)
	w.run(time.Second)
	start := w.now
	if renewed, _ := c.renew(); len(renewed) != 1 || c.registration(3).deadline < start+lockv1.DefaultTTL {
		t.Fatalf("renewed %v, want the hold with a new lease in shard 3", renewed)
	}
	if got, _ := decodeTag(h.tag); got.shard != 3 {
		t.Errorf("the new tag is %#v, want one of shard 3", got)
	}
	checkRenewed(t, c.keepAlive(c.byTag()), h)

	for _, n := range []*modelNode{w.nodes[2], w.nodes[0]} { // after a redirect, and without any response
		w.down(n)
		checkStates(t, c.keepAlive(c.byName(h)), unknown)
	}
	w.checkNoLeaks(t)
}

// The former owner is unreachable and cannot redirect, so only the map can lead a waiting hold check to the new one.
func TestNamedHoldFollowsNewMap(t *testing.T) {
	w, mv := newCluster(2)
	c := w.openUnary(t)
	h := c.acquireIn(1)[0]
	mv.move(h.name, 2)
	w.down(w.nodes[0])
	call := w.start(c.byName(h))
	w.run(100 * time.Millisecond)
	mv.publish()
	published := w.now
	checkStates(t, success[lockv1.KeepAliveResponse](t, w.await(t, call)), held)
	if took := w.now - published; took >= stragglerTimeout(lockv1.DefaultTTL) {
		t.Errorf("the response waited %v for the former owner", took)
	}
	w.checkNoLeaks(t)
}

func TestNamedHoldWithoutOwner(t *testing.T) {
	for name, redirects := range map[string]map[uint32]uint32{"no redirect": nil, "cycle": {1: 2, 2: 1}} {
		w, mv := newCluster(3)
		c := w.openUnary(t)
		h := c.acquireIn(1)[0]
		mv.move(h.name, 3)
		mv.movedTo[h.name] = redirects
		checks := 0
		w.observe = func(any) { checks++ }
		checkStates(t, c.keepAlive(c.byName(h)), unknown)
		if checks > 1+route.MaxRedirects || w.mapRequests == 0 {
			t.Errorf("%s: %d hold checks and %d requests for a map, want few and some", name, checks, w.mapRequests)
		}
	}
}

func TestSearchWithUnreachableShard(t *testing.T) {
	w, _ := newCluster(3)
	c := w.openUnary(t)
	holds := c.acquireIn(1, 2, 3)
	w.down(w.nodes[1])
	w.run(time.Second)
	start := w.now
	r := c.keepAlive(c.search())
	checkStates(t, r, held, held)
	if !slices.Equal(r.UnreachableShards, []uint32{2}) || w.now-start >= renewalTimeout(lockv1.DefaultTTL) {
		t.Errorf("got %v after %v, want shard 2 unreachable after the straggler timeout", r, w.now-start)
	}
	for _, id := range []uint32{1, 3} {
		h := holds[id-1]
		want := &lockv1.HoldStatus{Name: h.name, Token: h.token, State: held, Tag: h.tag}
		if !slices.ContainsFunc(r.Holds, func(s *lockv1.HoldStatus) bool { return proto.Equal(s, want) }) {
			t.Errorf("got %v, want it to list %v", r, want)
		}
		if c.registration(id).deadline < start+fromMillis(r.LeaseForMs) {
			t.Errorf("the registration in shard %d was not renewed", id)
		}
	}

	a := w.do(t, &lockv1.CloseSessionRequest{SessionId: c.token})
	if reason.Of(a.Failure) != reason.NoLeader || a.Failure.Detail.Shard != 2 {
		t.Errorf("close: got %v, want NO_LEADER for shard 2", a)
	}
	if c.registration(1) != nil || c.registration(3) != nil {
		t.Error("a reachable registration was not closed")
	}
	w.checkNoLeaks(t)
}

// A search must not pass for complete if it lacks the holds of a shard.
func TestIncompleteSearch(t *testing.T) {
	w, _ := newCluster(2)
	c := w.openUnary(t)
	c.acquireIn(1, 2)
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if req.Shard == 1 {
			return reject(codes.ResourceExhausted, reason.Overloaded)
		}
		return &nodev1.Response{Result: &nodev1.Response_HoldCheck{HoldCheck: &nodev1.HoldCheckResult{Truncated: true}}}
	}
	if r := c.keepAlive(c.search()); !r.Truncated || !slices.Equal(r.UnreachableShards, []uint32{1}) {
		t.Errorf("got %v, want a truncated list and shard 1 unreachable", r)
	}

	c.w = w.newGateway() // without a map
	for _, request := range []proto.Message{c.search(), &lockv1.CloseSessionRequest{SessionId: c.token}} {
		if a := c.w.do(t, request); reason.Of(a.Failure) != reason.NoMap {
			t.Errorf("%T without a map: got %v, want NO_MAP", request, a)
		}
	}
}

// The client counts its lease from before the pause, so a shorter lease would deduct the pause twice.
func TestKeepAliveAfterPause(t *testing.T) {
	const pause = 4 * time.Second
	w, _ := newCluster(1)
	c := w.openUnary(t)
	h := c.acquire("x")
	request := c.byTag()
	request.Holds = c.byName(h).Holds
	w.now += pause
	r := c.keepAlive(request)
	if len(r.RenewedTags) != 1 || r.LeaseForMs != millis(lockv1.DefaultTTL) {
		t.Errorf("got %v after a pause of %v, want the tag renewed for a full TTL", r, pause)
	}
}
