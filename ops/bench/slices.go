package main

import (
	"math"
	"math/rand/v2"
	"slices"
)

// schedule returns the trials of each round. Several rounds have a random order each, so that neither a periodic
// disturbance nor the background work of a predecessor always affects the same trial. A single round keeps its order,
// because it is a sweep or a timeline.
func schedule(trials []trial, rounds int, random *rand.Rand) (all [][]trial) {
	for range rounds {
		order := slices.Clone(trials)
		if rounds > 1 {
			random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		}
		all = append(all, order)
	}
	return all
}

// interval returns the geometric mean of positive ratios and its 95% confidence interval, from Student's t on their
// logarithms. It requires at least two ratios.
func (s series) interval() (mean, low, high float64) {
	n := float64(len(s))
	var center, squares float64
	for _, v := range s {
		center += math.Log(v) / n
	}
	for _, v := range s {
		d := math.Log(v) - center
		squares += d * d
	}
	margin := studentT(n-1) * math.Sqrt(squares/(n-1)/n)
	return math.Exp(center), math.Exp(center - margin), math.Exp(center + margin)
}

// studentT returns the value that |t| stays below with a probability of 95%, for df degrees of freedom. With
// t = √df tan θ, the density of θ is proportional to cos θ to the power of df-1, which is integrated numerically.
func studentT(df float64) float64 {
	const steps = 100_000
	const width = math.Pi / 2 / steps
	sums := make([]float64, steps+1)
	for i := range steps {
		sums[i+1] = sums[i] + math.Pow(math.Cos((float64(i)+0.5)*width), df-1)
	}
	i, _ := slices.BinarySearch(sums, 0.95*sums[steps])
	return math.Sqrt(df) * math.Tan(float64(i)*width)
}
