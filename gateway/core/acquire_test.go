package core

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// record returns the requests that the shards receive from now on.
func (w *sim) record() *[]*nodev1.Request {
	requests := new([]*nodev1.Request)
	w.observe = func(op any) {
		if q, ok := op.(*nodev1.Request); ok {
			*requests = append(*requests, q)
		}
	}
	return requests
}

// The first acquire of a session is a single request (T1).
func TestAcquireNamesItsSession(t *testing.T) {
	w, _ := newCluster(1)
	requests := w.record()
	c := w.openUnary(t)
	w.do(t, &lockv1.AcquireRequest{SessionId: c.token, Name: "x", Seq: 7, FirstIncompleteSeq: 5})
	want := &nodev1.SessionHeader{SessionId: c.id[:], Client: "c", TtlMs: 10_000, FirstIncompleteSeq: 5}
	if q := (*requests)[0].GetAcquire(); len(*requests) != 1 || q.Id.Seq != 7 || !proto.Equal(q.Header, want) {
		t.Errorf("got %v, want one acquire with seq 7 and the header %v", *requests, want)
	}
}

// A waiting acquire is repeated every third of the TTL, and reports the grant to its latest repeat (T9).
func TestWaitingAcquireIsRepeated(t *testing.T) {
	for _, poll := range []bool{false, true} {
		w, _ := newCluster(1)
		holder, c := w.openUnary(t), w.openUnary(t)
		h := holder.acquire("x")
		requests := w.record()
		request := c.nextAcquire("x")
		request.WaitMs, request.Poll = new(uint64(30_000)), poll
		call := w.start(request)
		w.run(lockv1.DefaultTTL + time.Second)
		if len(*requests) != 4 {
			t.Fatalf("poll %v: got %v, want the acquire and three repeats", poll, *requests)
		}
		for i, q := range *requests {
			want := 30 * time.Second
			if poll { // the time that is left
				want -= Time(i) * (lockv1.DefaultTTL / 3)
			}
			if got := fromMillis(q.GetAcquire().WaitMs); q.GetAcquire().Id.Seq != c.seq || (got-want).Abs() > transit {
				t.Errorf("poll %v: request %d is %v, want the same seq and a wait of %v", poll, i, q, want)
			}
		}
		holder.release(h)
		r := success[lockv1.AcquireResponse](t, w.await(t, call))
		if !r.Granted || fromMillis(r.LeaseForMs) < 2*lockv1.DefaultTTL {
			t.Errorf("poll %v: got %v, want a grant with a renewed lease", poll, r)
		}
		*requests = nil
		w.run(lockv1.DefaultTTL)
		if len(*requests) != 0 {
			t.Errorf("poll %v: got %v after the response", poll, *requests)
		}
		w.checkNoLeaks(t)
	}
}

// A queued poll gets a tag that renews it, and its next poll gets a new one after a migration (T7).
func TestQueuedPollHasTag(t *testing.T) {
	w, mv := newCluster(2)
	holder, c := w.openUnary(t), w.openUnary(t)
	h := holder.acquireIn(1)[0]
	poll := func() *clientHold {
		t.Helper()
		request := &lockv1.AcquireRequest{SessionId: c.token, Name: h.name, Seq: 1, Poll: true, WaitMs: new(uint64(1))}
		r := success[lockv1.AcquireResponse](t, w.do(t, request))
		if !r.Queued {
			t.Fatalf("got %v, want it queued", r)
		}
		c.holds[1] = &clientHold{seq: 1, name: h.name, tag: r.Tag}
		return c.holds[1]
	}
	wait := poll()
	checkRenewed(t, c.keepAlive(c.byTag()), wait)
	mv.move(h.name, 2)
	if r := c.keepAlive(c.byTag()); len(r.ChangedTags) != 1 || len(r.ChangedTags[0].Affected) != 1 {
		t.Errorf("after the migration: got %v, want the wait affected", r)
	}
	wait = poll()
	checkRenewed(t, c.keepAlive(c.byTag()), wait)
	w.checkNoLeaks(t)
}

// The client of a waiting acquire may have died, so the confirmation of the grant must not renew its other holds.
func TestGrantAfterWaitRenewsNoOtherHold(t *testing.T) {
	w, _ := newCluster(1)
	holder, c := w.openUnary(t), w.openUnary(t)
	h := holder.acquire("x")
	c.acquire("other")
	deadline := c.registration(1).deadline
	request := c.nextAcquire("x")
	request.WaitMs = new(uint64(30_000))
	call := w.start(request)
	w.run(6 * time.Second)
	holder.release(h)
	r := success[lockv1.AcquireResponse](t, w.await(t, call))
	if moved := c.registration(1).deadline - deadline; !r.Granted || r.LeaseForMs > 9000 || moved != 0 {
		t.Errorf("got %v, and the deadline moved by %v; want the remaining lease", r, moved)
	}
}

func TestGrantThatCannotBeConfirmed(t *testing.T) {
	ended := &nodev1.HoldCheckResult{Named: []*nodev1.CheckedHold{{State: lost}}}
	for want, response := range map[string]*nodev1.Response{
		reason.HoldEnded:        {Result: &nodev1.Response_HoldCheck{HoldCheck: ended}},
		reason.LeaseUnconfirmed: reject(codes.Unavailable, reason.Frozen),
	} {
		w, _ := newCluster(1)
		holder, c := w.openUnary(t), w.openUnary(t)
		h := holder.acquire("x")
		request := c.nextAcquire("x")
		request.WaitMs = new(uint64(30_000))
		call := w.start(request)
		w.run(lockv1.DefaultTTL)
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetHoldCheck() == nil {
				return nil
			}
			return proto.CloneOf(response)
		}
		holder.release(h)
		if a := w.await(t, call); reason.Of(a.Failure) != want {
			t.Errorf("got %v, want %s", a, want)
		}
		w.settle()
		if len(c.registration(1).holds()) != 1 {
			t.Errorf("%s: the gateway cancelled under the caller's seq", want) // G8
		}
		w.checkNoLeaks(t)
	}
}

// An expiry ends the waits of a registration, but not a session that numbers its acquires (T8).
func TestAcquireAfterExpiry(t *testing.T) {
	w, _ := newCluster(1)
	holder, c := w.openUnary(t), w.openUnary(t)
	holder.acquire("x")
	request := c.nextAcquire("x")
	request.WaitMs = new(uint64(30_000))
	call := w.start(request)
	w.settle()
	w.shards[0].end(c.registration(1), lockv1.LostReason_LOST_REASON_EXPIRED)
	w.notify(w.shards[0])
	if a := w.await(t, call); reason.Of(a.Failure) != reason.StaleRequest {
		t.Errorf("the wait: got %v, want STALE_REQUEST", a)
	}
	c.acquire("y")
	w.checkNoLeaks(t)
}

// A leader can choose a registration that ends before the command applies. The caller must not notice.
func TestCommandIsRepeatedAfterNoRegistration(t *testing.T) {
	w, _ := newCluster(1)
	c, requests := w.openUnary(t), 0
	w.reject = func(*nodev1.Request) *nodev1.Response {
		requests++
		if requests%2 == 1 {
			return reject(codes.FailedPrecondition, reason.NoRegistration)
		}
		return nil
	}
	c.release(c.acquire("x"))
	w.checkEmpty(t)
}

func TestRetryReplacesWaitingCall(t *testing.T) {
	w, _ := newCluster(1)
	holder, c := w.openUnary(t), w.openUnary(t)
	h := holder.acquire("x")
	request := c.nextAcquire("x")
	request.WaitMs = new(uint64(30_000))
	first := w.start(request)
	w.settle()
	a := w.do(t, &lockv1.AcquireRequest{SessionId: c.token, Name: "y", Seq: request.Seq})
	if reason.Of(a.Failure) != reason.RequestIDReused || a.Failure.Detail.Field != "seq" {
		t.Errorf("another acquire with the seq: got %v, want REQUEST_ID_REUSED", a)
	}
	second := w.start(request)
	if a := w.await(t, first); reason.Of(a.Failure) != reason.CallSuperseded {
		t.Errorf("the first call: got %v, want CALL_SUPERSEDED", a)
	}
	holder.release(h)
	if r := success[lockv1.AcquireResponse](t, w.await(t, second)); !r.Granted {
		t.Errorf("the retry: got %v, want a grant", r)
	}
	w.checkNoLeaks(t)
}

// A gateway has no state for a session after its last response, however the call ends.
func TestCallsLeaveNothingBehind(t *testing.T) {
	wait := func(poll bool) func(*unaryClient) proto.Message {
		return func(c *unaryClient) proto.Message {
			r := c.nextAcquire(c.holds[1].name)
			r.WaitMs, r.Poll = new(uint64(7000)), poll
			return r
		}
	}
	requests := map[string]func(*unaryClient) proto.Message{
		"open":    func(*unaryClient) proto.Message { return &lockv1.OpenSessionRequest{Client: "c"} },
		"acquire": func(c *unaryClient) proto.Message { return c.nextAcquire("free") },
		"wait":    wait(false),
		"poll":    wait(true),
		"release": func(c *unaryClient) proto.Message {
			return &lockv1.ReleaseRequest{SessionId: c.token, Name: c.holds[1].name, Token: c.holds[1].token, Seq: 1}
		},
		"cancel": func(c *unaryClient) proto.Message {
			return &lockv1.CancelRequest{SessionId: c.token, Name: c.holds[1].name, Seq: 1}
		},
		"tags":          func(c *unaryClient) proto.Message { return c.byTag() },
		"names":         func(c *unaryClient) proto.Message { return c.byName(c.sortedHolds()...) },
		"search":        func(c *unaryClient) proto.Message { return c.search() },
		"close":         func(c *unaryClient) proto.Message { return c.closeByTag() },
		"close by name": func(c *unaryClient) proto.Message { return c.closeByName(c.holds[1].name) },
		"close by search": func(c *unaryClient) proto.Message {
			return &lockv1.CloseSessionRequest{SessionId: c.token}
		},
	}
	for kind, request := range requests {
		for _, fault := range []string{"none", "disconnect", "node down", "no map"} {
			t.Run(fmt.Sprint(kind, ",", fault), func(t *testing.T) {
				w, _ := newCluster(2)
				c := w.openUnary(t)
				c.acquireIn(1, 2)
				if fault == "no map" {
					w = w.newGateway()
				}
				call := w.start(request(c))
				switch fault {
				case "disconnect":
					w.abort(call)
					if strings.HasPrefix(kind, "c") { // a cancel or a close continues
						w.settle()
					}
				case "node down":
					w.down(w.nodes[0])
				}
				w.await(t, call)
				w.run(route.MaxBackoff) // the timers that all calls share are not stopped
				w.checkNoLeaks(t)
				if s := w.core.Stats(); w.timers() != min(s.Nodes, 1) || len(w.results[call]) != 1 {
					t.Errorf("%d timers and %d responses, want at most the health check, and one response",
						w.timers(), len(w.results[call]))
				}
			})
		}
	}
}

// A grant can wait in a paused gateway while its hold ends and a recovery revives it. The gateway must not return it,
// and must cancel it if the caller has no ID to cancel it with (G8).
func TestRecoveredGrantIsNotReturned(t *testing.T) {
	w, _ := newCluster(1)
	holder, c := w.openUnary(t), w.openUnary(t)
	h := holder.acquire("x")
	const call unaryID = 1000
	w.begin(call, Call{Request: &lockv1.AcquireRequest{
		SessionId: c.token, Name: "x", WaitMs: new(uint64(30_000)),
	}})
	w.run(lockv1.DefaultTTL)
	w.reject = func(req *nodev1.Request) *nodev1.Response {
		if req.GetHoldCheck() == nil {
			return nil
		}
		return &nodev1.Response{Result: &nodev1.Response_HoldCheck{HoldCheck: &nodev1.HoldCheckResult{
			LeaseMs: millis(lockv1.DefaultTTL),
			Named:   []*nodev1.CheckedHold{{State: lockv1.HoldState_HOLD_STATE_HELD, Recovered: true}},
		}}}
	}
	holder.release(h)
	if a := w.await(t, call); reason.Of(a.Failure) != reason.HoldEnded {
		t.Errorf("got %v, want %s", a, reason.HoldEnded)
	}
	w.settle()
	if holds := c.registration(1).holds(); len(holds) > 0 {
		t.Errorf("got the holds %v, want the acquire cancelled", holds)
	}
	w.checkNoLeaks(t)
}
