package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

// results maps the names of rows to their results.
type results map[string]result

// result is the JSON file of one row.
type result struct {
	Date      time.Time         `json:"date"`
	CPUs      int               `json:"cpus"`
	Binary    string            `json:"binary_sha256,omitempty"` // of the build under test
	Versions  map[string]string `json:"versions"`                // by key.label
	Libraries map[string]string `json:"libraries,omitempty"`     // by key.Client
	Shards    int               `json:"shards,omitempty"`        // 0 if they are the default or the row varies them
	CPULimit  float64           `json:"cpu_limit,omitempty"`     // cores of each node
	Rounds    int               `json:"rounds"`
	Seconds   float64           `json:"sample_seconds"`
	Samples   []sample          `json:"samples"` // in the order of measurement
}

// key identifies a trial within its row.
type key struct {
	System string `json:"system"`
	Client string `json:"client,omitempty"` // of a language's load program
	Build  string `json:"build,omitempty"`
	X      int    `json:"x,omitempty"`
}

// label names the system or the client, and its build.
func (k key) label() string { return strings.TrimSpace(cmp.Or(k.Client, k.System) + " " + k.Build) }

type sample struct {
	key
	PerSecond   float64 `json:"pairs_per_s,omitempty"`
	P50         float64 `json:"acquire_p50_ms,omitempty"`
	P99         float64 `json:"acquire_p99_ms,omitempty"`
	Max         float64 `json:"acquire_max_ms,omitempty"`
	CPUPerPair  float64 `json:"server_cpu_us_per_pair,omitempty"` // sum over the servers
	CPUPercent  float64 `json:"server_cpu_percent"`               // of one core; mean over the servers
	MemoryMB    float64 `json:"server_memory_mb"`                 // resident; mean over the servers
	ServerCores float64 `json:"server_cores"`                     // sum over the servers
	ClientCores float64 `json:"client_cores"`
	Held        int     `json:"held,omitempty"` // long-lived locks at the end of the sample
	Lost        int     `json:"lost,omitempty"`

	ClientCPUPerPair float64 `json:"client_cpu_us_per_pair,omitempty"`
	ClientKB         float64 `json:"server_kb_per_idle_client,omitempty"` // resident; sum over the servers

	// Only in a counted trial.
	PerPair     map[string]float64 `json:"per_pair,omitempty"` // sums over the servers
	RaftLinks   int                `json:"raft_links,omitempty"`
	ActiveLinks int                `json:"active_links,omitempty"`

	// The fast pairs of a mixed load. PerSecond, P50 and P99 then describe its strict pairs.
	FastPerSecond float64 `json:"fast_pairs_per_s,omitempty"`
	FastP50       float64 `json:"fast_acquire_p50_ms,omitempty"`
	FastP99       float64 `json:"fast_acquire_p99_ms,omitempty"`
	// Incomplete counts the failed and dropped pairs of a mixed load, and the long-lived locks that it never got.
	Incomplete int     `json:"incomplete,omitempty"`
	ClientLag  float64 `json:"client_lag_p99_ms,omitempty"`

	// Saturated means that the system did not sustain the rate of an open loop.
	Saturated bool `json:"saturated,omitempty"`
}

func (s sample) totalCPUPerPair() float64 { return s.CPUPerPair + s.ClientCPUPerPair }

func round(v float64) float64 { return math.Round(v*100) / 100 }

func newSample(t trial, r loadgen.Result, before, after resourceUsage) sample {
	cpu, servers := after.cpuSeconds-before.cpuSeconds, float64(after.servers)
	cores := cpu / after.at.Sub(before.at).Seconds()
	s := sample{
		key: t.key(), PerSecond: round(r.PerSecond), P50: r.Acquire.P50, P99: r.Acquire.P99, Max: r.Acquire.Max,
		CPUPercent: round(100 * cores / servers), ServerCores: round(cores),
		MemoryMB:    round(float64(after.residentBytes) / 1e6 / servers),
		ClientCores: round(r.ClientCores), Held: r.Held, Lost: r.Lost,
	}
	if r.Fast != nil {
		s.FastPerSecond, s.FastP50, s.FastP99 = round(r.Fast.PerSecond), r.Fast.Acquire.P50, r.Fast.Acquire.P99
		s.Incomplete, s.ClientLag = r.Failed+r.Dropped+r.Fast.Failed+r.Fast.Dropped, r.ClientLagP99MS
	}
	if r.Completed > 0 && r.Fast == nil {
		s.CPUPerPair = round(1e6 * cpu / float64(r.Completed))
		s.ClientCPUPerPair = round(1e6 * r.ClientCores / r.PerSecond)
	}
	if rate := float64(t.load.Rate); rate > 0 && !t.overload {
		s.Saturated = (r.Failed+r.Dropped)*100 >= r.Offered || r.PerSecond < 0.9*rate
	}
	if t.search {
		s.Saturated = r.Completed < r.Offered || r.Acquire.P99 >= latencyLimit
	}
	return s
}

// A metric is one quantity of a sample.
type metric struct {
	label string
	of    func(sample) float64
}

var (
	throughput = metric{"pairs/s", func(s sample) float64 { return s.PerSecond }}
	p50        = metric{"acquire p50, ms", func(s sample) float64 { return s.P50 }}
	p99        = metric{"acquire p99, ms", func(s sample) float64 { return s.P99 }}
	cpuPerPair = metric{"server CPU per pair, µs", func(s sample) float64 { return s.CPUPerPair }}
	serverCPU  = metric{"CPU per server, % of a core", func(s sample) float64 { return s.CPUPercent }}
	clientCPU  = metric{"client CPU, cores", func(s sample) float64 { return s.ClientCores }}
	memory     = metric{"memory per server, MB", func(s sample) float64 { return s.MemoryMB }}
	held       = metric{"held locks", func(s sample) float64 { return float64(s.Held) }}
	lost       = metric{"lost locks", func(s sample) float64 { return float64(s.Lost) }}

	slowest          = metric{"acquire max, ms", func(s sample) float64 { return s.Max }}
	cpuPerCall       = metric{"server CPU per call, µs", func(s sample) float64 { return s.CPUPerPair / 2 }}
	clientCPUPerCall = metric{"client CPU per call, µs", func(s sample) float64 { return s.ClientCPUPerPair / 2 }}
	clientCPUPerPair = metric{"client CPU per pair, µs", func(s sample) float64 { return s.ClientCPUPerPair }}
	totalCPUPerPair  = metric{"total CPU per pair, µs", sample.totalCPUPerPair}
	serverCores      = metric{"server CPU, cores", func(s sample) float64 { return s.ServerCores }}
	memoryPerClient  = metric{"server memory per idle client, KB", func(s sample) float64 { return s.ClientKB }}

	activeLinks = metric{"active links", func(s sample) float64 { return float64(s.ActiveLinks) }}
	raftLinks   = metric{"Raft links", func(s sample) float64 { return float64(s.RaftLinks) }}

	fastThroughput = metric{"fast pairs/s", func(s sample) float64 { return s.FastPerSecond }}
	incomplete     = metric{"failed or dropped", func(s sample) float64 { return float64(s.Incomplete) }}
	clientLag      = metric{"client lag p99, ms", func(s sample) float64 { return s.ClientLag }}
	fastP99        = metric{"fast acquire p99, ms", func(s sample) float64 { return s.FastP99 }}
)

// keys returns the trials that have a sample, ordered by system, client, variable and build.
func (r result) keys() (keys []key) {
	for _, s := range r.Samples {
		if !slices.Contains(keys, s.key) {
			keys = append(keys, s.key)
		}
	}
	slices.SortFunc(keys, func(a, b key) int {
		return cmp.Or(systemIndex(a.System)-systemIndex(b.System), cmp.Compare(a.Client, b.Client),
			a.X-b.X, cmp.Compare(a.Build, b.Build))
	})
	return keys
}

// series has one value for each round.
type series []float64

// series omits saturated samples.
func (r result) series(k key, m metric) (values series) {
	for _, s := range r.Samples {
		if s.key == k && !s.Saturated {
			values = append(values, m.of(s))
		}
	}
	return values
}

// over returns the ratio in each round.
func (s series) over(divisors series) (ratios series) {
	for i := range min(len(s), len(divisors)) {
		ratios = append(ratios, s[i]/divisors[i])
	}
	return ratios
}

// median requires at least one value.
func (s series) median() float64 {
	sorted := slices.Sorted(slices.Values(s))
	return (sorted[(len(s)-1)/2] + sorted[len(s)/2]) / 2
}

func (r result) save(dir, name string) error {
	text, err := json.MarshalIndent(r, "", " ")
	if err = errors.Join(err, os.MkdirAll(dir, 0o755)); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name+".json"), append(text, '\n'), 0o644)
}

// save writes a result of the row, and its charts.
func (r row) save(res result, dir string) error {
	if err := res.save(dir, r.name); err != nil {
		return err
	}
	return r.saveCharts(res, dir)
}

// loadResults returns the results of the published rows that have one in a directory.
func loadResults(dir string) (results, error) {
	all := results{}
	for _, row := range publishedRows() {
		file := filepath.Join(dir, row.name+".json")
		text, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		var r result
		if err := json.Unmarshal(text, &r); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		all[row.name] = r
	}
	return all, nil
}
