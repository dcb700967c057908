package core

import (
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// TestOnlyGeneratedIDsAreCancelled checks that the gateway cancels an abandoned acquire only if it generated
// the request ID (G8).
func TestOnlyGeneratedIDsAreCancelled(t *testing.T) {
	for _, own := range []bool{false, true} {
		for _, end := range []string{"timeout while queued", "timeout without a response", "caller gone"} {
			w := newSim(12, 1, 3)
			w.boot()
			s1, s2 := w.openSession(t, 1), w.openSession(t, 2)
			if g := w.call(t, 3, &lockv1.AcquireRequest{SessionId: s1, Name: "x",
				RequestId: hexID(3)}).Response.(*lockv1.AcquireResponse); !g.Granted {
				t.Fatal("not granted")
			}
			cancels, loseResponses := 0, false
			w.reject = func(req *nodev1.Request) *nodev1.Response {
				if req.GetCancel() != nil {
					cancels++
				}
				if loseResponses {
					return reject(codes.Unavailable, "OUTCOME_UNKNOWN")
				}
				return nil
			}
			wait := uint64(60_000)
			w.begin(4, Call{Deadline: w.now + 5*time.Second,
				Request: &lockv1.AcquireRequest{SessionId: s2, Name: "x", RequestId: idUnless(own, 4), WaitMs: &wait}})
			w.settleFor(time.Second)
			switch end {
			case "timeout without a response":
				loseResponses = true
				w.elect(w.shards[0], w.shards[0].leader%3+1)
				w.settleFor(10 * time.Second)
				loseResponses = false
			case "caller gone":
				w.abort(4)
			}
			w.settleFor(10 * time.Second)
			if (cancels > 0) != own {
				t.Errorf("%s, id chosen by the gateway %v: %d cancels were sent", end, own, cancels)
			}
			w.settleFor(3 * time.Minute)
			w.checkNoLeaks(t)
		}
	}
}

// TestRetryNotAdmitted loses the response to an applied acquire and has admission control reject the
// retry. With a seq or a caller-supplied request ID the failure must be ambiguous. With a gateway-generated
// ID the acquire must be cancelled.
func TestRetryNotAdmitted(t *testing.T) {
	for _, cause := range []string{"DISK_FULL", "SHARD_OVERLOADED", "LIMIT_REACHED"} {
		for _, via := range []string{"stream", "unary", "unary with request ID"} {
			w := newSim(13, 1, 3)
			w.boot()
			attempts := 0
			w.reject = func(req *nodev1.Request) *nodev1.Response {
				if req.GetAcquire() == nil {
					return nil
				}
				attempts++
				if attempts == 1 {
					w.shards[0].apply(req)
					return reject(codes.Unavailable, "OUTCOME_UNKNOWN")
				}
				r := reject(codes.ResourceExhausted, cause)
				r.Failure.Detail.LimitName, r.Failure.Detail.LimitValue = "holds", 7
				return r
			}
			var got *lockv1.Failure
			if via == "stream" {
				a := w.open(1)
				got = a.do(t, a.nextAcquire("x", 60_000)).GetFailure()
			} else {
				s := w.openSession(t, 1)
				w.begin(2, Call{Request: &lockv1.AcquireRequest{
					SessionId: s, Name: "x", RequestId: idUnless(via == "unary", 2),
				}})
				w.settle()
				if len(w.results[2]) == 1 {
					got = w.results[2][0].Failure
				}
			}
			if attempts != 2 || reason.Of(got) != cause {
				t.Errorf("%s, %s: got %d attempts and %v, want 2 attempts and that reason", cause, via, attempts, got)
			}
			if d := got.GetDetail(); d.GetLimitName() != "holds" || d.GetLimitValue() != 7 {
				t.Errorf("%s, %s: got %v, want the limit that rejected the retry", cause, via, got)
			}
			if via != "unary" {
				if codes.Code(got.GetCode()) != codes.Unavailable {
					t.Errorf("%s, %s: got %v, want UNAVAILABLE", cause, via, got)
				}
				continue
			}
			w.checkEmpty(t)
		}
	}
}

// TestForceReleaseOnce loses the response to a ForceRelease. Without a fencing token the call must fail with
// OUTCOME_UNKNOWN, because a retry could evict the next holder. With one it is retried.
func TestForceReleaseOnce(t *testing.T) {
	for _, how := range []string{"outcome unknown", "connection lost", "another leader"} {
		for _, token := range []uint64{0, 7} {
			w := newSim(14, 1, 3)
			w.boot()
			leader, attempts := w.nodes[w.shards[0].leader-1], 0
			w.reject = func(req *nodev1.Request) *nodev1.Response {
				f := req.GetForceRelease()
				switch {
				case f == nil:
					return nil
				case f.Token != token:
					t.Errorf("got token %d, want %d", f.Token, token)
				}
				attempts++
				if attempts > 1 {
					return &nodev1.Response{
						Result: &nodev1.Response_ForceRelease{
							ForceRelease: &lockv1.ForceReleaseResponse{HoldsReleased: 1},
						},
					}
				}
				if how != "outcome unknown" {
					w.elect(w.shards[0], w.shards[0].leader%3+1)
				}
				return reject(codes.Unavailable, "OUTCOME_UNKNOWN")
			}
			q := &lockv1.ForceReleaseRequest{Name: "x", Reason: "its host is gone"}
			if token != 0 {
				q.Token = &token
			}
			w.begin(5, Call{Request: q})
			if how == "connection lost" {
				w.down(leader) // the request is in flight
				w.settleFor(100 * time.Millisecond)
				w.up(leader)
				attempts = max(attempts, 1)
			}
			w.settleFor(5 * time.Second)
			if len(w.results[5]) != 1 {
				t.Fatalf("%s, token %d: got %d responses, want 1", how, token, len(w.results[5]))
			}
			if f := w.results[5][0].Failure; token != 0 && f != nil ||
				token == 0 && (codes.Code(f.GetCode()) != codes.Unknown || reason.Of(f) != "OUTCOME_UNKNOWN") {
				t.Errorf("%s, token %d: unexpected result %v", how, token, f)
			}
			if want := min(token, 1) + 1; uint64(attempts) != want {
				t.Errorf("%s, token %d: got %d attempts, want %d", how, token, attempts, want)
			}
			w.settleFor(time.Minute)
			w.checkNoLeaks(t)
		}
	}
}

// TestForceReleaseTimeout checks that a ForceRelease that times out fails with UNKNOWN, unless a retry is
// safe because the request has a fencing token or was never sent.
func TestForceReleaseTimeout(t *testing.T) {
	for _, c := range []struct {
		token uint64
		sent  bool
		want  codes.Code
	}{{0, true, codes.Unknown}, {0, false, codes.Unavailable}, {7, true, codes.Unavailable}} {
		w := newSim(15, 1, 3)
		w.boot()
		cut := func() {
			for _, n := range w.nodes {
				w.down(n)
			}
		}
		if !c.sent {
			cut()
		}
		q := &lockv1.ForceReleaseRequest{Name: "x", Reason: "its host is gone"}
		if c.token != 0 {
			q.Token = &c.token
		}
		w.begin(5, Call{Request: q})
		cut() // drops the request if it is in flight
		w.settleFor(2 * callTimeout)
		if a := w.results[5]; len(a) != 1 || codes.Code(a[0].Failure.GetCode()) != c.want {
			t.Errorf("token %d, sent %v: got %v, want %v", c.token, c.sent, a, c.want)
		}
	}
}
