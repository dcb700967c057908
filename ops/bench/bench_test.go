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
	page, err := os.ReadFile("../../docs/reference/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	if want, err := fillTables(string(page), all); err != nil || want != string(page) {
		t.Errorf("docs/reference/benchmarks.md does not match its results: run `make bench-docs` (error: %v)", err)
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

func TestSummaryHasOneShard(t *testing.T) {
	rates := map[*system]float64{mortise: 600, oneShard: 900, etcd: 300, floor: 1800}
	var res result
	for _, trial := range rowNamed(t, "workers-256").trials {
		res.Samples = append(res.Samples, sample{key: trial.key(), PerSecond: rates[trial.system]})
	}
	all := results{"workers-256": res}
	table := padding.ReplaceAllString(summary(all), "$1$2")
	for _, want := range []string{
		"| pairs/s, 256 workers | 600 | 300 | 2.00 | 1,800 | 0.33 |",
		"| pairs/s, 256 workers, one shard | 900 | 300 | 3.00 | 1,800 | 0.50 |",
	} {
		if !strings.Contains(table, want) {
			t.Errorf("got\n%swant the line %s", table, want)
		}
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

func TestTargetRowReportsOverload(t *testing.T) {
	selected, err := selectRows("target")
	if err != nil {
		t.Fatal(err)
	}
	target := selected[0]
	mix := loadgen.Result{
		Counts: loadgen.Counts{Offered: 2700, Dropped: 1466, Lost: 500_000}, PerSecond: 1234, Held: 1_500_000,
		Fast: &loadgen.Result{PerSecond: 4321},
	}
	s := newSample(target.trials[1], mix, resourceUsage{}, resourceUsage{servers: members, at: time.Unix(1, 0)})
	table := target.table(result{Samples: []sample{s}})
	for _, want := range []string{"1,234", "4,321", "1,500,000"} {
		if !strings.Contains(table, want) {
			t.Errorf("got\n%swant the cell %s", table, want)
		}
	}
}
