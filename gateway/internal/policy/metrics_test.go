package policy

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/observe/monitor"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/encoding/prototext"
)

func TestCountForTeams(t *testing.T) {
	const acquire, fast = `acquire {name: "a"}`, `acquire {name: "a" tier: TIER_FAST token: 1}`
	failure := func(code, why string) string { return `failure {code: ` + code + ` detail {reason: "` + why + `"}}` }
	for _, tc := range []struct{ call, reply, want string }{
		{acquire, `acquire {granted: true}`, "granted strict"},
		{`acquire {name: "a" token: 1}`, `acquire {granted: true}`, ""}, // a confirmation
		{acquire, `acquire {queued: true}`, ""},
		{acquire, `acquire {}`, "busy strict"},
		{acquire, failure("10", "CANCELLED"), "cancelled strict"},
		{acquire, failure("10", "CALL_SUPERSEDED"), ""},
		{acquire, failure("8", "QUOTA_EXCEEDED"), "rejected strict quota"},
		{`release {}`, failure("7", "ACCESS_DENIED"), "denied"},
		{fast, `acquire {granted: true}`, "granted fast"},
		{`extend {}`, failure("9", "TOKEN_NOT_CURRENT"), "dropped"},
		{`describe {tier: TIER_FAST}`, `describe {}`, ""},
	} {
		call, reply := new(lockv1.Call), new(lockv1.Reply)
		err := errors.Join(prototext.Unmarshal([]byte(tc.call), call), prototext.Unmarshal([]byte(tc.reply), reply))
		if err != nil {
			t.Fatal(err)
		}
		m := monitor.New(monitor.Config{})
		countForTeams(m, "c", call.Message(), reply.Message(), reply.GetFailure())
		if got := teamCounts(t, m.Teams()); got != tc.want {
			t.Errorf("%s with %s: counted %q, want %q", tc.call, tc.reply, got, tc.want)
		}
	}
}

// teamCounts returns the labels other than scope and subject of the team counters, once for each increment.
func teamCounts(t *testing.T, reg *prometheus.Registry) string {
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var labels []string
	for _, family := range families {
		for _, m := range family.Metric {
			for _, l := range m.Label {
				if strings.HasPrefix(family.GetName(), "mortise_team_") && l.GetName() != "scope" &&
					l.GetName() != "subject" {
					labels = append(labels, slices.Repeat([]string{l.GetValue()}, int(m.GetCounter().GetValue()))...)
				}
			}
		}
	}
	return strings.Join(labels, " ")
}
