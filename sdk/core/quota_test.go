package core

import (
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func overQuota(retryMS uint64) *lockv1.Failure {
	return &lockv1.Failure{
		Code:   int32(codes.ResourceExhausted),
		Detail: &lockv1.ErrorDetail{Reason: reason.QuotaExceeded, RetryAfterMs: retryMS},
	}
}

func TestTryLockWaitsOutOneQuotaDelay(t *testing.T) {
	for _, why := range []string{reason.QuotaExceeded, reason.MemoryLow} {
		r := newHarness(t)
		rejected := func(seq uint64) *lockv1.SessionEvent {
			e := rejectedEvent(seq, 0, 0)
			e.GetEnded().Failure = overQuota(200)
			e.GetEnded().Failure.Detail.Reason = why
			return e
		}
		r.step(func() { r.s.Acquire(r.now, Request{Name: "a"}, &r.out) }, "acquire 1")
		r.event(rejected(1), "retrying #1")
		r.tick(199 * time.Millisecond)
		r.tick(2*time.Millisecond, "acquire 2")
		r.event(rejected(2), "failed #1")
	}
}

// The rejection of a new session delays the next dial, or ends the session if it has no retry delay.
func TestOpenOverQuota(t *testing.T) {
	for _, retryMS := range []uint64{500, 0} {
		var out Output
		now := time.Hour
		s := New(Config{Client: "c", TTL: ttl, Endpoints: 2, Rand: func() uint64 { return 0 }}, now)
		s.Tick(now, &out)
		s.Connected(now, 1, &out)
		s.Broken(now, 1, overQuota(retryMS), &out)
		out = Output{}
		if s.Tick(now+499*time.Millisecond, &out); len(out.Dial) > 0 {
			t.Errorf("delay of %d ms: dialled early", retryMS)
		}
		if s.Tick(now+501*time.Millisecond, &out); (len(out.Dial) > 0) != (retryMS > 0) {
			t.Errorf("delay of %d ms: %d dials", retryMS, len(out.Dial))
		}
	}
}

// A session that is rejected for overload waits, and mostly retries on the connection that it has.
func TestOpenOverloaded(t *testing.T) {
	overloaded := overQuota(5000)
	overloaded.Detail.Reason = reason.Overloaded
	var out Output
	now := time.Hour
	s := New(Config{Client: "c", TTL: ttl, Endpoints: 2, Rand: func() uint64 { return 0 }}, now)
	s.Tick(now, &out)
	for i, endpoint := range []int{0, 0, 0, 1, 1, 1, 0} {
		if len(out.Dial) != 1 || out.Dial[0].Endpoint != endpoint || out.Dial[0].Fresh {
			t.Fatalf("attempt %d: got %+v, want endpoint %d and its pooled connection", i, out.Dial, endpoint)
		}
		id := out.Dial[0].Stream
		out = Output{}
		s.Connected(now, id, &out)
		if s.Broken(now, id, overloaded, &out); out.Wake < now+5*time.Second || s.Rejection() == nil {
			t.Fatalf("attempt %d: the next is due after %v, with the rejection %v", i, out.Wake-now, s.Rejection())
		}
		now, out = out.Wake, Output{}
		s.Tick(now, &out)
	}
}
