package core

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// The leader decides on every request over a quota that may concern a hold or wait (G4).
func TestQuotaRejections(t *testing.T) {
	over := fail(codes.ResourceExhausted, reason.QuotaExceeded, "", "", "")
	for _, tc := range []struct {
		request   func(session string) proto.Message
		forwarded bool
	}{
		{func(s string) proto.Message {
			return &lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: 1, FirstAttempt: true}
		}, false},
		{func(s string) proto.Message { return &lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: 1} }, true},
		{func(s string) proto.Message {
			return &lockv1.ReleaseRequest{SessionId: s, Name: "x", Seq: 1, Token: 1}
		}, true},
		{func(s string) proto.Message { return &lockv1.CancelRequest{SessionId: s, Name: "x", Seq: 1} }, true},
	} {
		for _, unary := range []bool{false, true} {
			w, _ := newCluster(1)
			c, requests := w.open(1), w.record()
			w.reject = func(q *nodev1.Request) *nodev1.Response { return &nodev1.Response{Failure: q.OverQuota} }
			var f *lockv1.Failure
			if unary {
				w.begin(1, Call{Request: tc.request(c.token), OverQuota: over})
				f = w.await(t, 1).Failure
			} else {
				f = c.await(t, c.startWith(tc.request(""), func(c *Call) { c.OverQuota = over })).GetFailure()
			}
			w.settle()
			if f != over || (len(*requests) == 1) != tc.forwarded {
				t.Errorf("%v, unary %v: got %v, and the shard %v", tc.request(""), unary, f, *requests)
			}
		}
	}
}
