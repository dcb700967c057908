package core

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func TestMiddlewareRejections(t *testing.T) {
	w, _ := newCluster(1)
	c := w.open(1)
	denied := &lockv1.Failure{Code: int32(codes.PermissionDenied)}
	for _, request := range []any{
		c.nextAcquire("x", 0), c.repeatOf(1), &lockv1.ReleaseRequest{Name: "x", Token: 1, Seq: 1},
		&lockv1.CancelRequest{Name: "x", Seq: 1}, &lockv1.KeepAliveRequest{}, &lockv1.CloseSessionRequest{},
		&lockv1.FastOp{Verb: fast.Describe, Name: "x"},
	} {
		call := c.startRejected(request, denied)
		if c.finals[call].GetFailure() != denied || len(w.nodes[0].in) > 0 {
			t.Errorf("%T: got %v and the requests %v, want only the rejection", request, c.finals[call], w.nodes[0].in)
		}
	}

	// A rejected repeat does not replace the call in progress.
	call := c.start(c.nextAcquire("x", 0))
	c.startRejected(c.repeatOf(c.seq), denied)
	if r := c.await(t, call); !r.GetAcquire().GetGranted() {
		t.Errorf("got %v, want the grant", r)
	}

	for i, request := range []any{&lockv1.OpenSessionRequest{Client: "c"}, &lockv1.AttachRequest{SessionId: c.token}} {
		first := w.connect(Input{Stream: StreamID(2 + i)})
		first.startRejected(request, denied)
		if first.status != denied {
			t.Errorf("%T: the stream's status is %v, want the rejection", request, first.status)
		}
	}
}

// The leader decides on every request over a quota that may concern a hold or wait (G4).
func TestQuotaRejections(t *testing.T) {
	over := fail(codes.ResourceExhausted, reason.QuotaExceeded, "", "", "")
	for _, tc := range []struct {
		request   func(session string) any
		forwarded bool
	}{
		{func(s string) any {
			return &lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: 1, FirstAttempt: true}
		}, false},
		{func(s string) any { return &lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: 1} }, true},
		{func(s string) any { return &lockv1.ReleaseRequest{SessionId: s, Name: "x", Seq: 1, Token: 1} }, true},
		{func(s string) any { return &lockv1.CancelRequest{SessionId: s, Name: "x", Seq: 1} }, true},
	} {
		for _, unary := range []bool{false, true} {
			w, _ := newCluster(1)
			c, requests := w.open(1), w.record()
			w.reject = func(q *nodev1.Request) *nodev1.Response { return &nodev1.Response{Failure: q.OverQuota} }
			var f *lockv1.Failure
			if unary {
				w.step(Input{Kind: CallStarted, Call: 1, Request: tc.request(c.token), OverQuota: over})
				f = w.await(t, 1).Failure
			} else {
				f = c.await(t, c.startRejected(tc.request(""), over)).GetFailure()
			}
			if !unary && (c.wasted == 1) != tc.forwarded {
				t.Errorf("%v: %d calls were reported as wasted", tc.request(""), c.wasted)
			}
			w.settle()
			if f != over || (len(*requests) == 1) != tc.forwarded {
				t.Errorf("%v, unary %v: got %v, and the shard %v", tc.request(""), unary, f, *requests)
			}
		}
	}

	w, _ := newCluster(1)
	c := w.open(1)
	c.hold(t, "x")
	if call := c.startRejected(c.byTag(), over); c.finals[call].GetFailure() != over || len(w.nodes[0].renew) > 0 {
		t.Errorf("KeepAlive: got %v, want the rejection at once", c.finals[call])
	}
}
