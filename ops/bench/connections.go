package main

import (
	"context"
	"log"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

const (
	// fleetClients is the number of connections in the rows that have the shape of a fleet.
	fleetClients = 1200
	// latencyLimit bounds the p99 of acquires, in milliseconds, in a search for the highest rate.
	latencyLimit = 100
)

// connectionTrials returns trials in which each of many clients has its own connection and session, and holds one lock.
// Calls then share no frame. A row must run them alone, because even idle sessions load the machine.
func connectionTrials(load loadgen.Load) []trial {
	return sweep([]*system{mortise, etcd, floor}, []int{0}, func(t *trial) {
		t.clients, t.locks, t.load, t.overload = fleetClients, fleetClients, load, true
		t.search, t.weighed = load.Rate > 0, load.Rate == 0
	})
}

// searchRate returns the sample with the highest rate that the system serves within latencyLimit. If there is no such
// rate, the sample is saturated.
func (r *runner) searchRate(ctx context.Context, row row, t trial) (best sample, err error) {
	best = sample{key: t.key(), Saturated: true}
	loadgen.SustainableRate(t.load.Rate, func(rate int) bool {
		if err != nil || ctx.Err() != nil {
			return false
		}
		var s sample
		t.load.Rate = rate
		s, err = r.measure(ctx, t)
		log.Printf("    offering %s pairs/s: %s", integer(rate), row.progress(s))
		passed := err == nil && !s.Saturated
		if passed { // the search continues only above this rate
			best = s
		}
		return passed
	})
	return best, err
}

// weighClients returns the kilobytes by which each idle client has raised the resident memory of all servers together.
func (r *runner) weighClients(t trial, withoutClients resourceUsage) (float64, error) {
	time.Sleep(r.settle)
	with, err := r.clusters[t.servers()].usage()
	return round(float64(with.residentBytes-withoutClients.residentBytes) / 1e3 / float64(t.clients)), err
}
