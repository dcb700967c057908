package main

import "slices"

// A measurement is one line of a summary.
type measurement struct {
	label, row string
	metric     metric
}

var measurements = []measurement{
	{"pairs/s, 1,024 workers", "workers-1024", throughput},
	{"pairs/s, 256 workers", "workers-256", throughput},
	{"pairs/s, 64 workers", "workers-64", throughput},
	{"pairs/s, one worker", "workers-1", throughput},
	{"pairs/s, one worker at the leader", "workers-1-leader", throughput},
	{"pairs/s, 50 waiters for one lock", "handover", throughput},
	{"acquire p50, one worker, ms", "workers-1", p50},
	{"acquire p50, one worker at the leader, ms", "workers-1-leader", p50},
	{"acquire p99, 256 workers, ms", "workers-256", p99},
	{"server CPU per pair, 1,024 workers, µs", "workers-1024", cpuPerPair},
	{"server CPU per pair, 256 workers, µs", "workers-256", cpuPerPair},
	{"memory per server, 256 workers, MB", "workers-256", memory},
}

// A summary is a table that compares Mortise with other systems across rows.
type summary struct {
	name    string    // of the table's markers in the page of results
	systems []*system // each has a column for its results, and each but Mortise another for Mortise's ratio to it
}

// Only the first summary has Mortise's own results, so that the documents state them once.
var summaries = []summary{
	{"replicated", []*system{mortise, etcd, zooKeeper}},
	{"unreplicated", []*system{redisServer, postgres}},
	{"floor", []*system{oneShard, floor}},
}

// table omits the lines and columns without a result. It is empty if only Mortise has results.
func (s summary) table(all results) string {
	others := slices.DeleteFunc(slices.Clone(s.systems), func(of *system) bool { return of == mortise })
	header := []string{"measurement"}
	for _, of := range s.systems {
		header = append(header, of.name)
	}
	for _, other := range others {
		header = append(header, mortise.name+" ÷ "+other.name)
	}
	lines := [][]string{header}
	for _, m := range measurements {
		res := all[m.row]
		own := res.series(key{System: mortise.name}, m.metric)
		line, compared := []string{m.label}, false
		for _, of := range s.systems {
			line = append(line, res.cell(key{System: of.name}, m.metric))
		}
		for _, other := range others {
			ratios := own.over(res.series(key{System: other.name}, m.metric))
			line, compared = append(line, ratios.ratio()), compared || len(ratios) > 0
		}
		if compared {
			lines = append(lines, line)
		}
	}
	if len(lines) == 1 {
		return ""
	}
	for column := len(header) - 1; column > 0; column-- {
		if !slices.ContainsFunc(lines[1:], func(line []string) bool { return line[column] != "" }) {
			for i := range lines {
				lines[i] = slices.Delete(lines[i], column, column+1)
			}
		}
	}
	return markdown(lines)
}
