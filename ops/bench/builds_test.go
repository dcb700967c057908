package main

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestComparisonOfBuilds(t *testing.T) {
	r, o := rowNamed(t, "workers-1024"), options{mortise: "new", baselines: []string{"old", "third"}}
	byBinary := map[string]sample{
		"old":   {CPUPerPair: 80, ClientCPUPerPair: 20, PerSecond: 1000},
		"new":   {CPUPerPair: 60, ClientCPUPerPair: 20, PerSecond: 1250},
		"third": {CPUPerPair: 80, ClientCPUPerPair: 10, PerSecond: 1100},
	}
	trials, rounds := r.plan(o)
	res := result{Rounds: rounds}
	for range rounds {
		for _, trial := range trials {
			s := byBinary[o.of(trial.setup).mortise]
			s.key = trial.key()
			res.Samples = append(res.Samples, s)
		}
	}
	report := padding.ReplaceAllString(r.report(res), "$1$2")
	for label, ratios := range map[string][]string{ // servers, client, total and throughput
		"Mortise":         {"0.750", "1.000", "0.800", "1.250"},
		"Mortise control": {"1.000", "1.000", "1.000", "1.000"},
		"Mortise third":   {"1.000", "0.500", "0.900", "1.100"},
	} {
		want := "| " + label + " |"
		for _, ratio := range ratios {
			want += " " + ratio + " (" + ratio + " to " + ratio + ") |"
		}
		if !strings.Contains(report, want) {
			t.Errorf("got\n%swant the line %s", report, want)
		}
	}
	if len(trials) != 4 {
		t.Errorf("got %d trials, want one for each of four builds", len(trials))
	}
}

func TestEveryRowComparesBuilds(t *testing.T) {
	inTurns := []string{
		"latency", "connections", "rate", "idle", "sessions", "locks", "target", "nodes", "skew", "grow",
	}
	o := options{baselines: []string{"old"}, targetPercent: 100}
	for _, r := range rows {
		simultaneous := r.simultaneous(o)
		if simultaneous == slices.Contains(inTurns, r.name) || r.simultaneous(options{}) {
			t.Errorf("%s: got simultaneous = %v with a baseline", r.name, simultaneous)
		}
		trials, _ := r.plan(o)
		counts := map[string]int{}
		for _, trial := range trials {
			if trial.system != floor || simultaneous {
				counts[trial.build]++
			}
			if simultaneous && trial.route == toAny {
				t.Errorf("%s: %s chooses its gateways at random", r.name, trial.key().label())
			}
		}
		if n := counts[""]; n == 0 || counts[baseline] != n || (counts[control] == n) != simultaneous {
			t.Errorf("%s: got the trials %v by build", r.name, counts)
		}
	}
}

func TestFlagsOverrideTheLengthOfAComparison(t *testing.T) {
	r, o := rowNamed(t, "workers-64"), options{baselines: []string{"old"}}
	check := func(wantRounds int, want time.Duration) {
		t.Helper()
		trials, rounds := r.plan(o)
		if got := trials[0].load.Duration; rounds != wantRounds || got != want {
			t.Errorf("got %d rounds of %v, want %d of %v", rounds, got, wantRounds, want)
		}
	}
	check(20, 4*time.Second)
	o.rounds, o.duration = 5, time.Second
	check(5, time.Second)
}

func TestBuildsRunAtTheSameTime(t *testing.T) {
	runners := map[string]*runner{"": {}, baseline: {}, control: {}}
	var started sync.WaitGroup
	started.Add(len(runners))
	err := eachBuild(runners, trial{setup: setup{system: mortise}}, func(r *runner, own trial) error {
		started.Done()
		started.Wait() // returns only if all calls overlap
		if r != runners[own.build] {
			t.Errorf("the build %q has the runner of another build", own.build)
		}
		if own.build == control {
			return errors.New("failed")
		}
		return nil
	})
	if err == nil || err.Error() != "Mortise control: failed" {
		t.Errorf("got %v, want the control's error", err)
	}
}

func TestBaselinesHaveDistinctNames(t *testing.T) {
	for list, valid := range map[string]bool{
		"old": true, "old,old": true, "baseline,a,b": true, "": false, "old,": false, "old,a,a": false,
		"old,control": false,
	} {
		o := options{idle: 1, timeline: 1, targetPercent: 100, cpuLimit: 1, baselines: strings.Split(list, ",")}
		if err := o.validate(); (err == nil) != valid {
			t.Errorf("-baseline %q: got %v", list, err)
		}
	}
}
