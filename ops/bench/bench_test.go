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

func TestLatestResultOfEachRowWins(t *testing.T) {
	a, b := t.TempDir(), t.TempDir()
	save := func(dir, name string, seconds int64) {
		if err := (result{Date: time.Unix(seconds, 0)}).save(dir, name); err != nil {
			t.Fatal(err)
		}
	}
	save(a, "http", 1)
	save(b, "http", 2)
	save(a, "idle", 4)
	save(b, "idle", 3)
	save(a, "locks", 5)
	all, err := loadResults(a, b)
	if err != nil || len(all) != 3 || all["http"].Date.Unix() != 2 || all["idle"].Date.Unix() != 4 {
		t.Errorf("got %v, %v", all, err)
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
