package fasttier

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
)

// backend grants the name "free", and never responds for another name.
type backend struct{}

func (backend) Do(ctx context.Context, op fast.Op) (fast.Result, error) {
	if op.Name != "free" {
		<-ctx.Done()
	}
	return fast.Result{OK: true}, ctx.Err()
}

func newTier(post func(core.Input)) *Tier {
	return New(Config{
		Backend: backend{}, Post: post, Registry: prometheus.NewRegistry(),
		GrantSeconds: prometheus.ObserverFunc(func(float64) {}),
	})
}

func TestEveryOperationIsReportedInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replies, start := make(chan *core.FastReply), time.Now()
		newTier(func(in core.Input) { replies <- in.Fast }).Execute(t.Context(), &core.Output{Fast: []core.FastCall{
			{ID: 1, Op: fast.Op{Name: "stuck"}}, {ID: 2, Op: fast.Op{Name: "free"}},
		}}, 0)
		if r := <-replies; r.ID != 2 || !r.Result.GetOk() || r.Failure != nil {
			t.Errorf("got %+v, want the grant first", r)
		}
		if r := <-replies; r.ID != 1 || r.Result != nil || r.Failure == nil || time.Since(start) != core.FastTimeout {
			t.Errorf("got %+v after %v, want a failure after %v", r, time.Since(start), core.FastTimeout)
		}
	})
}

func TestOutcomesAreCounted(t *testing.T) {
	failure := func(code codes.Code, why string) *lockv1.Failure {
		return lockv1.FailureOf(reason.Error(code, why, ""))
	}
	tier := newTier(nil)
	for result, outcome := range []core.FastOutcome{
		fastOK:         {Name: "a", OK: true},
		fastConflict:   {Name: "a"},
		fastStrictOnly: {Failure: failure(codes.FailedPrecondition, reason.StrictOnly)},
		fastRejected:   {Failure: failure(codes.ResourceExhausted, reason.LimitReached)},
		fastFailed:     {Name: "b", Failure: failure(codes.Unavailable, reason.NoLeader)},
	} {
		if got := fastResult(&outcome); got != result {
			t.Errorf("%+v counts as %s, want %s", outcome, fastResults[got], fastResults[result])
		}
		for _, outcome.Verb = range []fast.Verb{fast.Acquire, fast.Release} {
			tier.Execute(t.Context(), &core.Output{FastOutcomes: []core.FastOutcome{outcome}}, 0)
		}
	}
	if names := tier.BusiestNames(0).Names; len(names) != 2 || names[0].Name != "a" || names[0].Rate != 2 {
		t.Errorf("got %v, want the acquires that reached the backend", names)
	}
}
