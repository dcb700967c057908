package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/bench"
)

// privateNames is the number of names of each worker. It is small, so that the warm-up creates all of ZooKeeper's
// parent nodes, but keeps a single worker below Mortise's default quota for one name.
const privateNames = 4

// A trial is one system under one load. Without a load, its clients only renew their leases.
type trial struct {
	system         *system
	x              int // value of the row's variable
	shards         int // overrides the option
	clients, locks int
	load           bench.Load // a zero Duration selects the -duration flag
	// overload records saturation and missing locks as results, instead of ending the sweep or failing the row.
	overload bool
}

// sameSetup reports whether two trials need the same servers, clients and held locks.
func (t trial) sameSetup(o trial) bool {
	return t.system == o.system && t.shards == o.shards && t.clients == o.clients && t.locks == o.locks
}

func (t trial) idle() bool { return t.load.Workers == 0 && t.load.Rate == 0 }

// A row is one table of the comparison.
type row struct {
	name, title string
	variable    string // meaning of trial.x, or empty if the trials differ only in their system
	trials      []trial
	once        bool     // one round, regardless of the options
	alone       bool     // each setup has a new cluster, and no other cluster runs
	optional    bool     // measured only if it is selected by name
	columns     []metric // of the table
	panels      []metric // of the chart, if there is one
}

var rows = []row{
	closedLoop("workers-256", "256 workers, distinct names", 8, 256, privateNames, allServices...),
	closedLoop("workers-64", "64 workers, distinct names", 8, 64, privateNames, allServices...),
	closedLoop("workers-1", "one worker", 1, 1, privateNames, allServices...),
	{
		name: "latency", title: "latency against offered load", variable: "offered pairs/s", once: true,
		columns: []metric{p50, p99}, panels: []metric{p50, p99},
		trials: sweep(allServices, []int{500, 1000, 2000, 4000, 8000, 16_000, 32_000, 64_000}, func(t *trial) {
			t.clients, t.load = 8, bench.Load{Rate: t.x, Names: privateNames}
		}),
	},
	// Each waiter has its own client, because etcd's mutex does not exclude callers that share a session.
	closedLoop("handover", "hand-overs of one name, 50 waiters", 50, 50, 0, mortise, etcd, zooKeeper, postgres),
	closedLoop("http", "HTTP/JSON, 64 workers", 8, 64, privateNames, mortiseHTTP, etcdHTTP),
	{
		name: "shards", title: "throughput against shards", variable: "shards", alone: true,
		columns: []metric{throughput, p50, p99, cpuPerPair}, panels: []metric{throughput, cpuPerPair},
		trials: sweep([]*system{mortise}, []int{16, 64, 256}, func(t *trial) {
			// With many names, every client uses every shard.
			t.shards, t.clients, t.load = t.x, 8, bench.Load{Workers: 256, Names: 1000}
		}),
	},
	idleCost("idle", "idle servers against shards", "shards", []int{256, 1024, 4096}, []int{1}, func(t *trial) {
		t.shards, t.clients = t.x, 1
	}),
	idleCost("sessions", "idle servers against sessions", "sessions", sessionCounts, sessionCounts, func(t *trial) {
		t.clients, t.locks = t.x, t.x
		if t.system == mortise {
			t.locks *= 50
		}
	}),
	idleCost("locks", "idle servers against held locks", "held locks", lockCounts, lockCounts[:2], func(t *trial) {
		t.clients, t.locks = 100, t.x
	}),
	{
		name: "target", title: "the target workload", variable: "offered fast pairs/s", once: true, alone: true,
		columns: []metric{throughput, p50, p99, fastThroughput, fastP99, held, clientCPU, memory}, optional: true,
		trials: append(targetTrials(mortise), targetTrials(etcdAndRedis)...),
	},
}

var (
	allServices   = []*system{mortise, etcd, zooKeeper, redisServer, postgres}
	sessionCounts = []int{100, 400, 1200}
	lockCounts    = []int{2000, 20_000, 200_000}

	targetFastRate = bench.MixFastRate(bench.FleetRate)
)

func closedLoop(name, title string, clients, workers, names int, systems ...*system) row {
	return row{
		name: name, title: title, columns: []metric{throughput, p50, p99, cpuPerPair, clientCPU, memory},
		trials: sweep(systems, []int{0}, func(t *trial) {
			t.clients, t.load = clients, bench.Load{Workers: workers, Names: names}
		}),
	}
}

func idleCost(name, title, variable string, mortiseXs, etcdXs []int, configure func(*trial)) row {
	trials := append(sweep([]*system{mortise}, mortiseXs, configure), sweep([]*system{etcd}, etcdXs, configure)...)
	slices.SortStableFunc(trials, func(a, b trial) int { return a.x - b.x })
	metrics := []metric{serverCPU, memory}
	return row{
		name: name, title: title, variable: variable, trials: trials, once: true, alone: true,
		columns: metrics, panels: metrics,
	}
}

// targetTrials returns the target workload without and with its fast pairs. The two share a fill, which takes minutes.
func targetTrials(s *system) []trial {
	fleet := bench.FleetConfig()
	return sweep([]*system{s}, []int{0, targetFastRate}, func(t *trial) {
		t.clients, t.locks, t.overload = fleet.Clients, fleet.Locks, true
		t.load = bench.Load{Rate: bench.FleetRate, FastRate: t.x, Duration: time.Minute}
	})
}

// sweep returns a trial for each value and system, in an order that alternates the systems.
func sweep(systems []*system, xs []int, configure func(*trial)) (trials []trial) {
	for _, x := range xs {
		for _, s := range systems {
			t := trial{system: s, x: x}
			configure(&t)
			trials = append(trials, t)
		}
	}
	return trials
}

// selectRows returns the rows in a comma-separated list, or all but the optional rows if it is empty.
func selectRows(list string) ([]row, error) {
	if list == "" {
		return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.optional }), nil
	}
	var known []string
	for _, r := range rows {
		known = append(known, r.name)
	}
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("unknown row %q; the rows are %s", name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return !slices.Contains(names, r.name) }), nil
}
