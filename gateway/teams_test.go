package gateway

import (
	"log/slog"
	"maps"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/internal/observe/monitor"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/encoding/prototext"
)

// teamCounts returns the team counters that are not 0, by their labels other than scope and subject.
func teamCounts(t *testing.T, reg *prometheus.Registry) map[string]float64 {
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	counts := map[string]float64{}
	for _, family := range families {
		for _, m := range family.Metric {
			var labels []string
			for _, l := range m.Label {
				if l.GetName() != "scope" && l.GetName() != "subject" {
					labels = append(labels, l.GetValue())
				}
			}
			if n := m.GetCounter().GetValue(); n > 0 && strings.HasPrefix(family.GetName(), "mortise_team_") {
				counts[strings.Join(labels, " ")] += n
			}
		}
	}
	return counts
}

func TestTeamMetricsOfStream(t *testing.T) {
	type counts = map[string]float64
	const (
		acquire = `calls {id: 1 acquire {name: "a"}} `
		queued  = `replies {id: 1 more: true acquire {queued: true}} `
		granted = `replies {id: 1 acquire {granted: true}} `
	)
	failure := func(code, reason string) string {
		return `replies {id: 1 failure {code: ` + code + ` detail {reason: "` + reason + `"}}}`
	}
	for _, tc := range []struct {
		calls, replies string
		want           counts
	}{
		{acquire, queued + granted, counts{"granted strict": 1}},
		{acquire + acquire, granted + granted, counts{"granted strict": 1}},
		{acquire, queued + `replies {id: 1 acquire {queued: true}}`, counts{}},
		{acquire, `replies {id: 1 acquire {}}`, counts{"busy strict": 1}},
		{acquire, queued + failure("10", "CANCELLED"), counts{"cancelled strict": 1}},
		{acquire, queued + failure("10", "CALL_SUPERSEDED"), counts{}},
		{acquire, failure("8", "QUOTA_EXCEEDED"), counts{"rejected strict": 1, "quota": 1}},
		{`calls {id: 1 release {}}`, failure("7", "ACCESS_DENIED"), counts{"denied": 1}},
		{`calls {id: 1 fast {verb: FAST_VERB_ACQUIRE}}`, `replies {id: 1 fast {ok: true}}`, counts{"granted fast": 1}},
		{`calls {id: 1 fast {verb: FAST_VERB_EXTEND}}`, `replies {id: 1 fast {}}`, counts{"dropped": 1}},
		{`calls {id: 1 fast {verb: FAST_VERB_DESCRIBE}}`, `replies {id: 1 fast {}}`, counts{}},
	} {
		reg := prometheus.NewRegistry()
		m := monitor.New(monitor.Config{Logger: slog.New(slog.DiscardHandler), Registry: reg})
		request, response := new(lockv1.SessionRequest), new(lockv1.SessionResponse)
		if err := prototext.Unmarshal([]byte(tc.replies), response); err != nil {
			t.Fatal(err)
		}
		if err := prototext.Unmarshal([]byte(`calls {open {client: "c"}} `+tc.calls), request); err != nil {
			t.Fatal(err)
		}
		st := &monitoredStream{service: monitored{monitor: m}}
		st.received(request.Calls)
		st.sending(response.Replies)
		if got := teamCounts(t, reg); !maps.Equal(got, tc.want) {
			t.Errorf("%s with %s: got %v, want %v", tc.calls, tc.replies, got, tc.want)
		}
	}
}
