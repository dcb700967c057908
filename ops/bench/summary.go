package main

import "slices"

// A measurement is one line of a summary.
type measurement struct {
	label, row string
	metric     metric
	x          map[*system]int // the value of the row's variable for each system, if the row has a variable
}

var (
	underLoad = []measurement{
		{"pairs/s, 256 workers", "workers-256", throughput, nil},
		{"pairs/s, 64 workers", "workers-64", throughput, nil},
		{"pairs/s, one worker", "workers-1", throughput, nil},
		{"pairs/s, 50 waiters for one lock", "handover", throughput, nil},
		{"acquire p50, one worker, ms", "workers-1", p50, nil},
		{"acquire p99, 256 workers, ms", "workers-256", p99, nil},
		{"server CPU per pair, 256 workers, µs", "workers-256", cpuPerPair, nil},
		{"memory per server, 256 workers, MB", "workers-256", memory, nil},
	}
	whileIdle = []measurement{
		{"idle server, % of a core", "idle", serverCPU, map[*system]int{mortise: fewShards, etcd: 1}},
		{"idle server, MB", "idle", memory, map[*system]int{mortise: fewShards, etcd: 1}},
		{"idle server, 1,024 shards, % of a core", "idle", serverCPU, map[*system]int{mortise: 1024, etcd: 1}},
		{"idle server, 1,024 shards, MB", "idle", memory, map[*system]int{mortise: 1024, etcd: 1}},
		{"1,200 idle sessions, % of a core", "sessions", serverCPU, map[*system]int{mortise: 1200, etcd: 1200}},
	}
)

// A summary is a table that compares Mortise with other systems across rows.
type summary struct {
	name         string // of the table's markers in the page of results
	measurements []measurement
	others       []*system
	ratios       []*system // the others that have a column for Mortise's ratio to them
}

var summaries = []summary{
	{"replicated", underLoad, []*system{etcd, zooKeeper}, []*system{etcd, zooKeeper}},
	{"unreplicated", underLoad, []*system{redisServer, postgres}, nil},
	{"floor", underLoad, []*system{oneShard, floor}, []*system{floor}},
	{"idle-cost", whileIdle, []*system{etcd}, []*system{etcd}},
}

// table omits the lines and columns without a result. It is empty if only Mortise has results.
func (s summary) table(all results) string {
	header := []string{"measurement", mortise.name}
	for _, other := range s.others {
		header = append(header, other.name)
	}
	for _, other := range s.ratios {
		header = append(header, mortise.name+" ÷ "+other.name)
	}
	lines := [][]string{header}
	for _, m := range s.measurements {
		res := all[m.row]
		trial := func(of *system) key { return key{System: of.name, X: m.x[of]} }
		own := res.series(trial(mortise), m.metric)
		if len(own) == 0 {
			continue
		}
		line := []string{m.label, number(own.median())}
		for _, other := range s.others {
			line = append(line, res.cell(trial(other), m.metric))
		}
		for _, other := range s.ratios {
			line = append(line, own.over(res.series(trial(other), m.metric)).ratio())
		}
		lines = append(lines, line)
	}
	for column := len(header) - 1; column > 0; column-- {
		if !slices.ContainsFunc(lines[1:], func(line []string) bool { return line[column] != "" }) {
			for i := range lines {
				lines[i] = slices.Delete(lines[i], column, column+1)
			}
		}
	}
	if len(lines[0]) <= 2 {
		return ""
	}
	return markdown(lines)
}
