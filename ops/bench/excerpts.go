package main

import (
	"fmt"
	"slices"
)

// cell formats the median of a trial, or nothing if it has no sample.
func (r result) cell(k key, m metric) string {
	values := r.series(k, m)
	if len(values) == 0 {
		return ""
	}
	return number(values.median())
}

// readmeSentence states the result of the README's chart for the most callers.
func readmeSentence(all results) string {
	rate := func(of *system) string { return all["workers-256"].cell(key{System: of.name}, throughput) }
	return fmt.Sprintf("With 256 concurrent callers, three Mortise servers acquire and release %s locks per second.\n"+
		"Three etcd servers reach %s, and three ZooKeeper servers reach %s.\n",
		rate(mortise), rate(etcd), rate(zooKeeper))
}

// sizingTable has the servers' CPU use under the loads from which the sizing guide derives its rule for cores.
func sizingTable(all results) string {
	lines := [][]string{{"load", throughput.label, serverCores.label}}
	add := func(label, row string, x int) {
		k := key{System: mortise.name, X: x}
		lines = append(lines, []string{label, all[row].cell(k, throughput), all[row].cell(k, serverCores)})
	}
	add("1,200 connections with one caller each, at the highest rate with a p99 below 100 ms", "rate", 0)
	add("1,200 idle sessions with locks in all shards", "sessions", fleetClients)
	return markdown(lines)
}

// idleTable has the use of an idle node for each number of shards.
func idleTable(all results) string {
	lines := [][]string{{"lock shards", serverCPU.label, memory.label}}
	idle := all["idle"]
	for _, shards := range shardCounts {
		k := key{System: mortise.name, X: shards}
		lines = append(lines, []string{integer(shards), idle.cell(k, serverCPU), idle.cell(k, memory)})
	}
	return markdown(lines)
}

// fastTable compares the backends of the fast tier with plain Redis.
func fastTable(all results) string {
	lines := [][]string{{"system", "64 workers: pairs/s", "one worker: " + p50.label, p99.label}}
	many, one := all["fast-64"], all["fast-1"]
	for _, k := range many.keys() {
		if k.Build == "" {
			rate := many.series(k, throughput).String()
			lines = append(lines, []string{k.label(), rate, one.cell(k, p50), one.cell(k, p99)})
		}
	}
	if atLeader, k := all["fast-1-leader"], (key{System: mortise.name}); len(atLeader.Samples) > 0 {
		line := []string{k.label() + ", at the leader", "", atLeader.cell(k, p50), atLeader.cell(k, p99)}
		lines = slices.Insert(lines, 2, line) // below Mortise's other line
	}
	return markdown(lines)
}
