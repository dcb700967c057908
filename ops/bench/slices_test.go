package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func rowNamed(t *testing.T, name string) row {
	t.Helper()
	selected, err := selectRows(name)
	if err != nil {
		t.Fatal(err)
	}
	return selected[0]
}

func TestScheduleFavorsNoTrial(t *testing.T) {
	const rounds = 3000
	trials := []trial{{x: 0}, {x: 1}, {x: 2}}
	orders := map[[3]int]int{}
	for _, o := range schedule(trials, rounds, rand.New(rand.NewPCG(1, 1))) {
		orders[[3]int{o[0].x, o[1].x, o[2].x}]++
	}
	for order, n := range orders {
		if order[0] == order[1] || order[1] == order[2] || order[0] == order[2] || n < 420 || n > 580 {
			t.Errorf("got the order %v %d times, want each permutation about %d times", order, n, rounds/6)
		}
	}
}

func TestSingleRoundKeepsItsOrder(t *testing.T) {
	trials, rounds := rowNamed(t, "latency").plan(options{rounds: 5})
	got := schedule(trials, rounds, rand.New(rand.NewPCG(1, 1)))
	if len(got) != 1 || !slices.IsSortedFunc(got[0], func(a, b trial) int { return a.x - b.x }) {
		t.Errorf("got %v, want one round of rising rates", got)
	}
}

func TestStudentT(t *testing.T) {
	for df, want := range map[float64]float64{1: 12.706, 2: 4.303, 15: 2.131, 120: 1.980} {
		if got := studentT(df); math.Abs(got/want-1) > 0.001 {
			t.Errorf("%v degrees of freedom: got %v, want %v", df, got, want)
		}
	}
}

func TestIntervalCoversTheTrueRatio(t *testing.T) {
	const experiments, truth = 400, 1.1
	random, covered := rand.New(rand.NewPCG(1, 1)), 0
	for range experiments {
		var a, b series
		for range 4 {
			speed := math.Exp(random.NormFloat64()) // of the machine in this round
			a = append(a, speed*truth*math.Exp(0.1*random.NormFloat64()))
			b = append(b, speed*math.Exp(0.1*random.NormFloat64()))
		}
		if _, low, high := a.over(b).interval(); low < truth && truth < high {
			covered++
		}
	}
	if covered < 368 || covered > 392 {
		t.Errorf("%d of %d intervals cover the true ratio, want about 95%%", covered, experiments)
	}
}

func TestNodesJoinOnce(t *testing.T) {
	trials, _ := rowNamed(t, "grow").plan(options{timeline: 100 * time.Second})
	var joins []string
	for _, trial := range trials {
		if trial.join > 0 {
			joins = append(joins, fmt.Sprintf("%d in the sample up to %d s", trial.join, trial.x))
		}
	}
	if want := []string{"3 in the sample up to 15 s"}; len(trials) != 20 || !slices.Equal(joins, want) {
		t.Errorf("got %d samples and the joins %q, want 20 and %q", len(trials), joins, want)
	}
}
