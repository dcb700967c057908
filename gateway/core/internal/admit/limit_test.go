package admit

import (
	"testing"
	"time"
)

func TestLimitFollowsLatency(t *testing.T) {
	var l Limit
	for _, step := range []struct {
		ahead   int
		latency time.Duration
		want    int
	}{
		{1000, TargetLatency, MaxLimit},
		{1000, 4 * TargetLatency, BaseLimit + 250},
		{1000, TargetLatency, BaseLimit + 251},
		{4000, 2 * TargetLatency, BaseLimit + 252}, // a slow response causes no jump
		{0, time.Minute, BaseLimit},
	} {
		l.ObserveAcquire(step.ahead, step.latency, 0)
		if l.Size() != step.want {
			t.Fatalf("after %+v: got %d", step, l.Size())
		}
	}
}

func TestSlowRenewalLowersTheBase(t *testing.T) {
	for _, tc := range []struct {
		renewal, later time.Duration
		want           int
	}{
		{renewalLatency, 0, BaseLimit},
		{renewalLatency + 1, 0, minBase},
		{renewalLatency + 1, 2 * time.Second, minBase + 2*baseGrowth},
		{renewalLatency + 1, time.Minute, BaseLimit},
	} {
		var l Limit
		l.ObserveRenewal(tc.renewal, time.Hour)
		l.ObserveAcquire(0, time.Second, time.Hour+tc.later)
		if l.Size() != tc.want {
			t.Errorf("%+v: got %d", tc, l.Size())
		}
	}
}
