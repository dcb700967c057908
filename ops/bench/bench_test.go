package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

func TestTablesMatchResults(t *testing.T) {
	all, err := loadResults("../../docs/reference/benchmarks")
	if err != nil {
		t.Fatal(err)
	}
	for name, tables := range all.pages() {
		page, err := os.ReadFile("../../docs/reference/" + name)
		if err != nil {
			t.Fatal(err)
		}
		if want, err := fillTables(string(page), tables); err != nil || want != string(page) {
			t.Errorf("%s does not match the results: run `make bench-docs` (error: %v)", name, err)
		}
	}
}

func TestRatiosAreComputedPerRound(t *testing.T) {
	res := result{Rounds: 3}
	for _, round := range [][2]float64{{1000, 500}, {8000, 1000}, {6000, 1500}} {
		res.Samples = append(res.Samples,
			sample{key: key{System: "Mortise"}, PerSecond: round[0]},
			sample{key: key{System: "etcd"}, PerSecond: round[1]})
	}
	// The ratio of the medians would be 6.
	if got, want := rows[0].ratios(res), "4.00 (0.71 to 22.38)"; !strings.Contains(got, want) {
		t.Errorf("got\n%swant the ratio %s", got, want)
	}
}

func TestPublishedResultsAreOfOneBuild(t *testing.T) {
	all := results{}
	for _, r := range rows {
		all[r.name] = result{Date: time.Unix(2, 0), Binary: "new"}
	}
	if err := all.checkOneBuild(); err != nil {
		t.Fatal(err)
	}
	delete(all, "python")
	all["idle"] = result{Date: time.Unix(1, 0), Binary: "old"}
	if err := all.checkOneBuild(); err == nil || !strings.Contains(err.Error(), "ROWS=python,idle`") {
		t.Errorf("got %v, want the command that measures the missing and the old row", err)
	}
}

func TestSummaries(t *testing.T) {
	rates := map[*system]float64{mortise: 600, oneShard: 900, etcd: 300, zooKeeper: 200, floor: 1800}
	var res result
	for _, trial := range rowNamed(t, "workers-256").trials {
		if rate, ok := rates[trial.system]; ok {
			res.Samples = append(res.Samples, sample{key: trial.key(), PerSecond: rate})
		}
	}
	lines := map[string]string{ // the other summaries compare with systems or rows that have no result
		"replicated": "| pairs/s, 256 workers | 600 | 300 | 200 | 2.00 | 3.00 |",
		"floor":      "| pairs/s, 256 workers | 900 | 1,800 | 0.67 | 0.33 |",
	}
	for _, s := range summaries {
		table, want := padding.ReplaceAllString(s.table(results{"workers-256": res}), "$1$2"), lines[s.name]
		if !strings.Contains(table, want) || want == "" && table != "" {
			t.Errorf("%s: got\n%swant the line %q", s.name, table, want)
		}
	}
}

func TestFastTableHasBothGateways(t *testing.T) {
	withP50 := func(ms float64) result {
		return result{Samples: []sample{{key: key{System: mortise.name}, PerSecond: 1000, P50: ms, P99: 2 * ms}}}
	}
	all := results{"fast-64": withP50(9), "fast-1": withP50(0.4), "fast-1-leader": withP50(0.25)}
	table := padding.ReplaceAllString(fastTable(all), "$1$2")
	want := "| Mortise | 1,000 | 0.40 | 0.80 |\n| Mortise, at the leader | | 0.25 | 0.50 |\n"
	if !strings.HasSuffix(table, want) {
		t.Errorf("got\n%swant the lines\n%s", table, want)
	}
}

func TestSaturation(t *testing.T) {
	open := trial{setup: setup{system: etcd}, load: loadgen.Load{Rate: 1000}}
	for _, c := range []struct {
		dropped   int
		perSecond float64
		want      bool
	}{{9, 990, false}, {10, 990, true}, {0, 899, true}} {
		r := loadgen.Result{Counts: loadgen.Counts{Offered: 1000, Dropped: c.dropped}, PerSecond: c.perSecond}
		if got := newSample(open, r, resourceUsage{}, resourceUsage{}).Saturated; got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestSearchRequiresEveryPairAndLowLatency(t *testing.T) {
	for _, c := range []struct {
		completed int
		p99       float64
		saturated bool
	}{{1000, 99, false}, {1000, 100, true}, {999, 99, true}} {
		r := loadgen.Result{Counts: loadgen.Counts{Offered: 1000, Completed: c.completed}}
		r.Acquire.P99 = c.p99
		s := newSample(rowNamed(t, "rate").trials[0], r, resourceUsage{}, resourceUsage{})
		if s.Saturated != c.saturated {
			t.Errorf("%+v: got %v", c, s.Saturated)
		}
	}
}

func TestTargetRowReportsEveryStep(t *testing.T) {
	target := rowNamed(t, "target")
	var res result
	for _, trial := range target.trials {
		r := loadgen.Result{PerSecond: float64(trial.load.Rate), ClientCores: 0.5}
		r.Fast = &loadgen.Result{PerSecond: float64(trial.load.FastRate)}
		r.Acquire.P99, r.Fast.Acquire.P99 = float64(trial.x), 3
		switch {
		case trial.system == floor:
			r.Fast.Acquire.P99 = float64(trial.x) / 2
		case trial.x == 25:
			r.Lost = 1234
		case trial.x == 50:
			r.Fast.Dropped = 4321
		case trial.x == 100:
			r.PerSecond = 2000
		}
		after := resourceUsage{servers: members, at: time.Unix(1, 0)}
		res.Samples = append(res.Samples, newSample(trial, r, resourceUsage{}, after))
	}
	report := padding.ReplaceAllString(target.report(res), "$1$2")
	for _, want := range []string{
		"below 15 ms | 10% | 10% |", "below 3 ms | no step | 5% |", "both limits | no step | 5% |",
		"any latency | 10% | 100% |", "1,234", "4,321", "2,000",
	} {
		if !strings.Contains(report, want) {
			t.Errorf("got\n%swant the cells %s", report, want)
		}
	}
}
