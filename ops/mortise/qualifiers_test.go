package main

import (
	"context"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// unknownUsage is a gateway that does not know the holds of a subject with a quota.
type unknownUsage struct{ *fakeCluster }

func (unknownUsage) GetUsage(context.Context, *placementv1.GetUsageRequest) (*placementv1.GetUsageResponse, error) {
	return &placementv1.GetUsageResponse{Usage: []*placementv1.Usage{
		{Subject: "z/", Quota: &placementv1.Quota{Holds: new(uint32(1))}},
	}}, nil
}

func expectTexts(t *testing.T, env []string, line string, texts ...string) {
	t.Helper()
	s := run(t, env, strings.Fields(line)...)
	got := s.out + s.errs
	if s.err != nil {
		got += s.err.Error() + s.err.Next
	}
	for _, want := range texts {
		if !strings.Contains(got, want) {
			t.Errorf("%s lacks %q:\n%s", line, want, got)
		}
	}
}

func TestUsageSaysWhatItOmits(t *testing.T) {
	f := new(fakeCluster)
	env := serve(t, f, unknownUsage{f})
	for _, line := range []string{"quota usage", "hot clients", "hot prefixes"} {
		expectTexts(t, env, line, "?/1", "? is unknown", "reached a running gateway", "omits the quotas of names")
	}
}

func TestMinimumHoldIsNamed(t *testing.T) {
	with := func(l *lockv1.DescribeResponse) []string { return serveFake(t, &fakeCluster{state: l}) }
	held := func(options *lockv1.HoldOptions) []string {
		const mode = lockv1.Mode_MODE_EXCLUSIVE
		return with(&lockv1.DescribeResponse{
			Name: "x", Mode: mode, Holders: []*lockv1.Holder{{Client: "cron", Token: 7, Mode: mode, Options: options}},
		})
	}
	const release = "lock release --force --reason r --yes x"
	minimum := held(&lockv1.HoldOptions{MinHoldMs: 30_000})
	expectTexts(t, minimum, "lock show x", "acquired with a minimum hold of 30s, which a force release also ends")
	expectTexts(t, minimum, release, "also ends the minimum hold (30s at the acquire)")
	expectTexts(t, held(nil), release, "also ends any minimum hold")
	expectTexts(t, with(&lockv1.DescribeResponse{Name: "x", DelayedMs: 900}), "lock why x", "a lock-delay has 900ms")
	expectTexts(t, with(&lockv1.DescribeResponse{Name: "x", DelayedMs: 900, MinHoldToken: 7}), "lock why x",
		"  a minimum hold has 900ms")
}

func TestWhyOfAFreeLock(t *testing.T) {
	expectTexts(t, serveFake(t, &fakeCluster{empty: true}), "lock why x",
		"is free in the strict tier", "mortise quota usage", "--tier fast")
}
