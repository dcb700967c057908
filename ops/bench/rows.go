package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	sdk "github.com/mortise-lock/mortise/sdk"
)

// privateNames is the number of names of each worker. It is small, so that the warm-up creates all of ZooKeeper's
// parent nodes, but keeps a single worker below Mortise's default quota for one name.
const privateNames = 4

// fewShards is the smallest number of lock shards in the rows that vary it on idle servers.
const fewShards = 6

// Many short samples resolve a difference better than a few long ones, because the speed of a machine drifts.
const (
	defaultRounds = 16
	defaultSlice  = time.Second
)

// A setup is servers, clients and held locks. Trials with equal setups share them.
type setup struct {
	system         *system
	build          string // baseline, control, a path, or empty for the build under test and for the peers
	shards         int    // overrides the option
	nodes          int    // if not 0, this many nodes run under the CPU limit, and each serves equally many clients
	clients, locks int
	route          route
	// If client is not empty, that client of the language's load program replaces the Go clients.
	language language
	client   string
}

// A trial is one setup under one load. Without a load, its clients only renew their leases.
type trial struct {
	setup
	x    int          // value of the row's variable
	load loadgen.Load // its Duration is the default for -duration
	// overload records saturation and missing locks as results, instead of ending the sweep or the row.
	overload bool
	skewed   bool // the load uses only the shards that one node led at the start
	counted  bool // the sample has the servers' counts per pair
	weighed  bool // the sample has the servers' memory per idle client
	search   bool // the sample is that of the highest rate within latencyLimit; load.Rate is the first one tried
	join     int  // nodes that start before the sample
}

func (t trial) key() key { return key{System: t.system.name, Client: t.client, Build: t.build, X: t.x} }

func (t trial) idle() bool { return t.load.Workers == 0 && t.load.Rate == 0 }

// A row is one table of the comparison.
type row struct {
	name, title string
	variable    string // meaning of trial.x, or empty if the trials differ only in their system
	trials      []trial
	rounds      int      // the default for -rounds, which does not affect a row of one round
	timeline    bool     // each trial is repeated for the length of -timeline, and x is the time under load
	alone       bool     // each setup has a new cluster, and no other cluster runs
	optional    bool     // measured only if it is selected by name
	unpublished bool     // no document has its results, so ROWS=all omits it
	columns     []metric // of the table
	published   []metric // the columns that the page of results shows, besides its summary
	panels      []metric // each is drawn as a chart
}

var rows = []row{
	closedLoop("workers-1024", "1,024 workers, distinct names", 8, 1024, privateNames, withOneShard...),
	closedLoop("workers-256", "256 workers, distinct names", 8, 256, privateNames, withOneShard...),
	closedLoop("workers-64", "64 workers, distinct names", 8, 64, privateNames, withOneShard...),
	closedLoop("workers-1", "one worker at a follower", 1, 1, privateNames, withOneShard...).routed(toFollower),
	closedLoop("workers-1-leader", "one worker at the leader", 1, 1, privateNames,
		mortise, etcd, floor, zooKeeper, oneShard).routed(toLeader),
	{
		name: "latency", title: "latency against offered load", variable: "offered pairs/s", rounds: 1,
		columns: []metric{p50, p99}, panels: []metric{p50, p99},
		trials: sweep(allServices, []int{500, 1000, 2000, 4000, 8000, 16_000, 32_000, 64_000}, func(t *trial) {
			t.clients, t.load = 8, loadgen.Load{Rate: t.x, Names: privateNames, Duration: 3 * time.Second}
		}),
	},
	// Each waiter has its own client, because etcd's mutex does not exclude callers that share a session.
	closedLoop("handover", "hand-overs of one name, 50 waiters", 50, 50, 0, mortise, etcd, zooKeeper, postgres),
	sdkRow(java, "mortise", "etcd", "zookeeper"),
	sdkRow(python, "mortise", "mortise-asyncio", "etcd"),
	sdkRow(typeScript, "mortise", "etcd"),
	{
		name: "connections", title: "1,200 connections, each with one call in flight", rounds: 3, alone: true,
		// A caller that starves for seconds shows only in a long sample.
		trials:  connectionTrials(loadgen.Load{Workers: fleetClients, Names: 1000, Duration: 10 * time.Second}),
		columns: connectionColumns, published: []metric{throughput, p50, p99, slowest, cpuPerCall, clientCPUPerCall},
	},
	{
		name: "rate", title: "1,200 connections, highest rate with p99 below 100 ms", rounds: 1, alone: true,
		// With fresh names, an open loop uses the connections in turn.
		trials:  connectionTrials(loadgen.Load{Rate: 1000, Duration: 5 * time.Second}),
		columns: rateColumns,
	},
	fastRow("fast-64", "fast tier, 64 workers", 2, 64, mortise, directRedis, redisServer),
	fastRow("fast-1", "fast tier, one worker at a follower", 1, 1,
		mortise, directRedis, redisServer).routed(toFollower),
	fastRow("fast-1-leader", "fast tier, one worker at the leader", 1, 1, mortise).routed(toLeader),
	httpRow("http-256", "HTTP/JSON, 256 workers", 8, 256),
	httpRow("http-64", "HTTP/JSON, 64 workers", 8, 64),
	httpRow("http-1", "HTTP/JSON, one worker at a follower", 1, 1).routed(toFollower),
	{
		name: "shards", title: "throughput against shards", variable: "shards",
		columns: []metric{throughput, p50, p99, cpuPerPair}, panels: []metric{throughput, cpuPerPair},
		trials: sweep([]*system{mortise}, []int{16, 64, 256}, func(t *trial) {
			// With many names, every client uses every shard.
			t.shards, t.clients, t.load = t.x, 8, loadgen.Load{Workers: 256, Names: 1000}
		}),
	},
	idleCost("idle", "idle servers against shards", "shards", shardCounts, []int{1}, func(t *trial) {
		t.shards, t.clients = t.x, 1
	}),
	idleCost("sessions", "idle servers against sessions", "sessions", sessionCounts, sessionCounts, func(t *trial) {
		t.clients, t.locks = t.x, t.x
		if t.system == mortise {
			t.locks *= 50
		}
	}),
	heldLocksRow(),
	{
		name: "target", title: "the target workload", variable: "% of the target", rounds: 1, alone: true,
		optional: true, trials: targetTrials(), columns: targetColumns,
	},
	{
		name: "nodes", title: "throughput against CPU-limited nodes", variable: "nodes", rounds: 3, alone: true,
		optional: true, trials: append(nodeTrials(mortise, 3, 6, 12), nodeTrials(independent, 12)...),
		columns:   append([]metric{throughput, serverCPU, cpuPerPair, activeLinks, raftLinks}, countColumns()...),
		published: []metric{throughput, cpuPerPair},
		panels:    []metric{throughput, cpuPerPair},
	},
	timeline("skew", "hot shards on one of six nodes", []*system{mortise, unbalanced}, 6, func(t *trial) {
		t.shards, t.skewed = 24, true // four hot shards
	}),
	timeline("grow", "growing from three to six nodes", []*system{mortise}, 3, func(t *trial) {
		t.join = 3
	}),
}

var (
	allServices   = []*system{mortise, etcd, floor, zooKeeper, redisServer, postgres}
	withOneShard  = append(slices.Clone(allServices), oneShard)
	shardCounts   = []int{fewShards, 256, 1024, 4096}
	sessionCounts = []int{100, 400, 1200}
	lockCounts    = []int{2000, 20_000, 200_000}

	connectionColumns = []metric{throughput, p50, p99, slowest, cpuPerCall, clientCPUPerCall, memoryPerClient, lost}
	rateColumns       = []metric{throughput, p50, p99, cpuPerCall, clientCPUPerCall}
	targetColumns     = []metric{
		throughput, p99, fastThroughput, fastP99, clientLag, incomplete, lost, serverCores, clientCPU, memory,
	}
)

func closedLoop(name, title string, clients, workers, names int, systems ...*system) row {
	return row{
		name: name, title: title, columns: []metric{throughput, p50, p99, cpuPerPair, clientCPUPerPair, memory},
		trials: sweep(systems, []int{0}, func(t *trial) {
			t.clients, t.load = clients, loadgen.Load{Workers: workers, Names: names}
		}),
	}
}

// routed sets the route of all trials, and returns the row.
func (r row) routed(to route) row {
	for i := range r.trials {
		r.trials[i].route = to
	}
	return r
}

// fastRow has many names, because a single worker would exceed the quota of a few.
func fastRow(name, title string, clients, workers int, systems ...*system) row {
	r := closedLoop(name, title, clients, workers, 1000, systems...)
	for i := range r.trials {
		r.trials[i].load.Tier = sdk.Fast
	}
	return r
}

// httpRow loads the HTTP API from Go, which leaves more of the machine to the servers than the HTTP SDKs do.
func httpRow(name, title string, clients, workers int) row {
	r := closedLoop(name, title, clients, workers, privateNames, mortiseHTTP)
	r.optional, r.unpublished = true, true
	return r
}

// publishedRows returns the rows whose results are in the documents.
func publishedRows() []row {
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.unpublished })
}

func idleCost(name, title, variable string, mortiseXs, etcdXs []int, configure func(*trial)) row {
	trials := append(sweep([]*system{mortise}, mortiseXs, configure), sweep([]*system{etcd}, etcdXs, configure)...)
	slices.SortStableFunc(trials, func(a, b trial) int { return a.x - b.x })
	return row{
		name: name, title: title, variable: variable, trials: trials, rounds: 1, alone: true,
		columns: []metric{serverCPU, memory},
	}
}

func heldLocksRow() row {
	r := idleCost("locks", "idle servers against held locks", "held locks", lockCounts, lockCounts[:2], func(t *trial) {
		t.clients, t.locks = 100, t.x
	})
	r.unpublished = true
	return r
}

// onNodes sets a load that saturates n CPU-limited nodes.
func (t *trial) onNodes(n int, sample time.Duration) {
	t.nodes, t.clients, t.overload = n, 4*n, true
	t.load = loadgen.Load{Workers: 128 * n, Names: privateNames, Duration: sample}
}

// nodeTrials have long samples, because a throttled node takes several tenths of a second for a pair.
func nodeTrials(s *system, counts ...int) []trial {
	return sweep([]*system{s}, counts, func(t *trial) {
		t.onNodes(t.x, 10*time.Second)
		t.counted = true
	})
}

func timeline(name, title string, systems []*system, nodes int, configure func(*trial)) row {
	return row{
		name: name, title: title, variable: "seconds under load", optional: true, unpublished: true,
		rounds: 1, timeline: true, alone: true,
		columns: []metric{throughput, p99, serverCPU, held, lost}, panels: []metric{throughput, p99},
		trials: sweep(systems, []int{0}, func(t *trial) {
			t.onNodes(nodes, 5*time.Second)
			t.locks = 10 * t.clients
			configure(t)
		}),
	}
}

// limited reports whether the row's nodes run under the CPU limit.
func (r row) limited() bool { return r.trials[0].nodes > 0 }

// plan returns the trials of one round, and the number of rounds.
func (r row) plan(o options) (trials []trial, rounds int) {
	usualRounds, usualSlice := defaultRounds, defaultSlice
	if r.simultaneous(o) {
		usualRounds, usualSlice = simultaneousRounds, simultaneousSlice
	}
	rounds = cmp.Or(o.rounds, r.rounds, usualRounds)
	if r.rounds == 1 {
		rounds = 1
	}
	for _, t := range r.withBuilds(o, rounds) {
		if o.onlyMortise && !t.system.isMortise() {
			continue
		}
		if r.name == "target" && t.x > o.targetPercent {
			continue
		}
		t.load.Duration = cmp.Or(o.duration, t.load.Duration, usualSlice)
		if t.idle() {
			t.load.Duration = o.idle
		}
		if !r.timeline {
			trials = append(trials, t)
			continue
		}
		t.load.Duration = max(t.load.Duration.Round(time.Second), time.Second)
		samples := max(int(o.timeline/t.load.Duration), 1)
		for i := range samples {
			step := t
			step.x = (i + 1) * int(t.load.Duration.Seconds())
			if i != samples/10 {
				step.join = 0 // nodes join after a tenth of the timeline
			}
			trials = append(trials, step)
		}
	}
	return trials, rounds
}

// sweep returns a trial for each value and system, in an order that alternates the systems.
func sweep(systems []*system, xs []int, configure func(*trial)) (trials []trial) {
	for _, x := range xs {
		for _, s := range systems {
			t := trial{setup: setup{system: s}, x: x}
			configure(&t)
			trials = append(trials, t)
		}
	}
	return trials
}

// selectRows returns the rows in a comma-separated list, or all but the optional rows if it is empty. The name
// "scale" selects the rows with a CPU limit, and "all" the published rows.
func selectRows(list string) ([]row, error) {
	if list == "" {
		return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.optional }), nil
	}
	known := []string{"all", "scale"}
	for _, r := range rows {
		known = append(known, r.name)
	}
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("unknown row %q; the rows are %s", name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool {
		inGroup := r.limited() && slices.Contains(names, "scale") || !r.unpublished && slices.Contains(names, "all")
		return !inGroup && !slices.Contains(names, r.name)
	}), nil
}
