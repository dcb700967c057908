package placement

import (
	"fmt"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
)

func limitOf(pattern string, permits uint32) setting {
	return SettingOf(&placementv1.Limit{Pattern: pattern, Permits: permits})
}

// forcing returns the request with which the verb force sets a limit, or removes the limit if permits is negative.
func forcing(pattern string, permits int) *placementv1.ChangeSettingsRequest {
	s := Absent(Key{KindLimit, pattern})
	if permits >= 0 {
		s = SettingOf(&placementv1.Limit{Pattern: pattern, Permits: uint32(permits), Forced: true})
	}
	q := request(0, s)
	q.Forced = true
	return q
}

func wantActive(t *testing.T, m *placementv1.Map, want string) {
	t.Helper()
	var got []string
	for _, l := range ActiveLimits(m) {
		got = append(got, strings.TrimSpace(fmt.Sprint(l.Pattern, "=", l.Limit, " ", l.Team)))
	}
	if strings.Join(got, ", ") != want {
		t.Errorf("the active limits are %q, want %q", got, want)
	}
}

func TestLimitsGenerationFollowsActiveLimits(t *testing.T) {
	m := testMachine(t)
	step := func(c Command, advances bool, active string) {
		t.Helper()
		want := m.Map().LimitsGeneration
		must(t, m, c)
		if advances {
			want = m.Map().Generation
		}
		if got := m.Map().LimitsGeneration; got != want {
			t.Errorf("after %v: limits_generation is %d, want %d", c, got, want)
		}
		wantActive(t, m.Map(), active)
	}
	step(request(0, teamSettings("b", 1)...), false, "")
	step(request(0, limitOf("a/*", 4)), true, "a/*=4")
	step(forcing("a/x", 0), true, "a/*=4, a/x=0")
	step(request(0, teamSettings("b", 2)...), false, "a/*=4, a/x=0")
	step(request(0, owning("a", limitOf("a/*", 4))[1]), true, "a/*=4 a")
	step(forcing("a/x", -1), false, "a/*=4 a")
	step(&placementv1.UpdateSettingsRequest{Settings: strictOnly("z")}, false, "a/*=4 a")
	step(&placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{Limits: new(placementv1.Limits)}}, true, "")
}

func TestInvalidLimits(t *testing.T) {
	m := testMachine(t)
	wantRejection(t, m, request(0, limitOf("a/*/b", 1)), `pattern "a/*/b" must be a lock's name, or a prefix`)
	wantRejection(t, m, request(0, limitOf("", 1)), "must have 1 to 512 bytes")
	wantRejection(t, m, request(0, limitOf("a", 1<<20+1)), "must be 0 to 1048576")
	section := func(n int, format string) Command {
		all := new(placementv1.Limits)
		for i := range n {
			all.Limits = append(all.Limits, &placementv1.Limit{Pattern: fmt.Sprintf(format, fmt.Sprint(i))})
		}
		return &placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{Limits: all}}
	}
	wantRejection(t, m, section(2, "a%.0s"), "distinct")
	must(t, m, section(limit.MaxLimits, "a%s"))
	wantRejection(t, m, request(0, limitOf("b", 1)), "at most 8192")
}

// A build without limits rejects an entry that has only the key of a limit, so this build must reject it too.
func TestLimitsNeedVersion3(t *testing.T) {
	m := testMachine(t).Map()
	m.ClusterVersion = 2
	for _, q := range []Command{
		request(0, limitOf("a", 1)),
		request(0, Absent(Key{KindLimit, "a"}), rateQuota(placementv1.QuotaScope_QUOTA_SCOPE_CLIENT, "a", 1)),
		request(0, owning("a", limitOf("a", 1))[1]),
	} {
		if _, err := Preview(m, q); err == nil || !strings.Contains(err.Error(), "must be at least 3") {
			t.Errorf("%v: got %v", q, err)
		}
	}
	for _, q := range []Command{
		request(0, limitOf("a", 1)), forcing("a", -1),
		&placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{Limits: new(placementv1.Limits)}},
	} {
		if CheckProposal(m, q) == nil {
			t.Errorf("%v may be proposed at version 2", q)
		}
	}
}

func TestForceYieldsToTeams(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, owning("a", limitOf("a/*", 4))...))
	must(t, m, request(0, limitOf("a/admin", 9)))
	for _, q := range []Command{
		forcing("a/*", 4), forcing("a/*", -1), forcing("a/x", 0), forcing("a/x*", 9), forcing("a/admin", -1),
	} {
		wantRejection(t, m, q, `the team a has the limit "a/*"`)
	}
	must(t, m, forcing("*", 1))
	wantActive(t, m.Map(), "*=1, a/*=4 a, a/admin=9")
	must(t, m, request(0, Absent(Key{KindLimit, "a/*"})))
	wantRejection(t, m, forcing("a/*", 9), "the team a")
	other := request(0, teamSettings("b", 1)...)
	other.Forced = true
	wantRejection(t, m, other, "only limits")
}

func TestForceHasDailyBound(t *testing.T) {
	m := testMachine(t)
	at := func(hours int64, c Command) Command {
		e := entryOf(c)
		e.UnixMs = 1 + hours*time.Hour.Milliseconds()
		return e
	}
	for i := range maxTenantChanges {
		must(t, m, at(0, forcing("a", i)))
	}
	wantRejection(t, m, at(23, forcing("a", -1)), "at most 200 changes")
	must(t, m, at(23, request(0, limitOf("a", 1))))
	must(t, m, at(24, forcing("a", -1)))
}

func TestLimitsRollBackAndImport(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, owning("a", limitOf("a/*", 4))...))
	revision := m.Map().Generation
	must(t, m, request(0, limitOf("a/*", 0), limitOf("b", 2)))
	for team, want := range map[string]string{"a": "a/*=4 a, b=2", "": "a/*=4 a"} {
		diffs, _, err := Rollback(m.Map(), revision, team)
		if err != nil {
			t.Fatal(err)
		}
		back, err := Preview(m.Map(), restoring(m.Map(), diffs))
		if err != nil {
			t.Fatal(err)
		}
		wantActive(t, back, want)
	}
	next, err := Import(testMachine(t).Map(), Export(m.Map(), nil, time.Unix(1, 0)))
	if err != nil || next.LimitsGeneration != next.Generation {
		t.Fatalf("got %v, %v", next, err)
	}
	wantActive(t, next, "a/*=0 a, b=2")
}
