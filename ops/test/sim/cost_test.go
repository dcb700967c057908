package sim

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"go.etcd.io/raft/v3/raftpb"
)

// costLoads are the closed-loop loads of TestCostPerPair. Each caller acquires and releases one name at a time.
type costLoad struct {
	name                     string
	sessions, callers, pairs int
	contended                bool // all callers use the same name
	// moreSeeds bounds the further runs while a count exceeds its limit. The lowest counts are checked. Concurrent
	// callers fall into batches by chance: the frames of a pipelined pair range from 0.6 to 1.1 between seeds. The
	// allocations of a contended pair range from 6 to 8 in the SDK, with the number of renewals that the run includes.
	moreSeeds uint64
}

var costLoads = [...]costLoad{
	{name: "lone", sessions: 1, callers: 1, pairs: 200},
	{name: "pipelined", sessions: 8, callers: 256, pairs: 3000, moreSeeds: 11},
	{name: "contended", sessions: 50, callers: 50, pairs: 200, contended: true, moreSeeds: 3},
}

// costLimits has the highest cost of one acquire and its release under each of costLoads, summed over all processes.
// The limits are about 10% above the counts that `go test -v` prints. Lower a limit when its count falls.
var costLimits = []struct {
	unit string
	max  [len(costLoads)]float64
}{
	// lone, pipelined, contended
	{"client frames", [...]float64{4.4, 0.73, 5.7}},
	{"gateway frames", [...]float64{4.5, 0.2, 3.4}},
	{"Raft messages", [...]float64{12, 1.93, 5}},
	{"log entries", [...]float64{2.2, 0.45, 1.1}},
	{"syncs", [...]float64{6.5, 0.23, 3.3}},
	{"sdk allocations", [...]float64{5.6, 5.5, 6.7}},
	{"gateway allocations", [...]float64{25, 19.9, 31.5}}, // excludes the transports
	{"node allocations", [...]float64{320, 62, 166}},      // includes etcd/raft
	{"shard allocations", [...]float64{6.6, 1.36, 9.9}},
	{"allocated bytes", [...]float64{24_800, 9600, 16_700}},
}

// TestCostPerPair guards the speed of the request path by counts, which do not depend on the machine. The cluster
// has three nodes, 16 shards and one gateway. Steps take CPU time, so that batches form as on a busy machine.
func TestCostPerPair(t *testing.T) {
	for i, load := range costLoads {
		t.Run(load.name, func(t *testing.T) {
			best := costPerPair(t, load, 1)
			exceeded := func() bool {
				for _, limit := range costLimits {
					if best[limit.unit] > limit.max[i] {
						return true
					}
				}
				return false
			}
			for seed := uint64(0); seed < load.moreSeeds && exceeded(); seed++ {
				for unit, got := range costPerPair(t, load, seed+2) {
					best[unit] = min(best[unit], got)
				}
			}
			for _, limit := range costLimits {
				got := best[limit.unit]
				t.Logf("%9.3f %s", got, limit.unit)
				if got > limit.max[i] || got == 0 && !strings.HasSuffix(limit.unit, "allocations") {
					t.Errorf("got %.3f %s per pair, want more than 0 and at most %v", got, limit.unit, limit.max[i])
				}
			}
		})
	}
}

// costPerPair returns the cost of one pair in each unit of costLimits.
func costPerPair(t *testing.T, load costLoad, seed uint64) map[string]float64 {
	w := scenario(t, Config{Seed: seed, Shards: 16, Gateways: 1, Embedded: true, CPUCost: 8, NoHistory: true})
	var sessions []*Session
	for range load.sessions {
		s := w.AddClient().Open(10 * second)
		sessions = append(sessions, s)
		for _, id := range w.lockShards() { // registers the session
			w.Lock(s, exclusive(w.NameIn(id, 0), 0), 5*second).Release()
		}
	}
	pairs, serial := 0, 0
	for c := range load.callers {
		var next func()
		next = func() {
			if !load.contended {
				serial++
			}
			g := sessions[c%len(sessions)].Acquire(exclusive(fmt.Sprintf("cost/%055d", serial), Wait))
			g.onGranted = (*Grant).Release
			g.onEnded = func(g *Grant) {
				if g.Token == 0 || g.Lost != 0 {
					t.Fatalf("a pair failed: outcome %v, lost %v", g.Outcome, g.Lost)
				}
				pairs++
				w.after(0, next)
			}
		}
		next()
	}
	run := func() {
		if goal := pairs + load.pairs; !w.Until(60*second, func() bool { return pairs >= goal }) {
			t.Fatalf("%d of %d pairs completed; problems: %v", pairs, goal, w.problems)
		}
	}
	run() // grows the reusable buffers
	before := pairs
	costs := measureCosts(w, run)
	perPair := map[string]float64{}
	for unit, cost := range costs {
		perPair[unit] = float64(cost) / float64(pairs-before)
	}
	return perPair
}

// measureCosts returns the cost of run in each unit of costLimits.
func measureCosts(w *World, run func()) map[string]int {
	costs := map[string]int{}
	w.onRaftMessage = func(_, _ *node, _ *raftpb.Message) { costs["Raft messages"]++ }
	w.onFrame = func(frame any) {
		switch frame.(type) {
		case *lockv1.StreamRequest, *lockv1.StreamResponse:
			costs["client frames"]++
		default:
			costs["gateway frames"]++
		}
	}
	addTotals := func(sign int) {
		costs["log entries"] += sign * sumCounter(func(c worker.Counters) uint64 { return c.Proposals }, w.nodes...)
		for _, n := range w.nodes {
			costs["syncs"] += sign * n.disk.syncs
		}
		for _, r := range heapProfile() {
			if component := allocatingComponent(r.Stack()); component != "" {
				costs[component+" allocations"] += sign * int(r.AllocObjects)
				costs["allocated bytes"] += sign * int(r.AllocBytes)
			}
		}
	}
	addTotals(-1)
	rate := runtime.MemProfileRate
	runtime.MemProfileRate = 1
	defer func() { runtime.MemProfileRate = rate }()
	run()
	runtime.MemProfileRate = rate
	addTotals(1)
	return costs
}

// heapProfile returns the allocations that the runtime has sampled so far. Pointer-free objects that share a 16-byte
// block count as one.
func heapProfile() []runtime.MemProfileRecord {
	runtime.GC() // publishes the latest samples
	for records := []runtime.MemProfileRecord(nil); ; {
		n, ok := runtime.MemProfile(records, true)
		if ok {
			return records[:n]
		}
		records = make([]runtime.MemProfileRecord, n+100)
	}
}

// allocatingComponent returns the top-level directory of the innermost function of this module in a stack, so that
// a library's allocations count against its caller. It returns "" for the simulator and its model of the log store.
func allocatingComponent(stack []uintptr) string {
	frames := runtime.CallersFrames(stack)
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		path, ok := strings.CutPrefix(f.Function, "github.com/mortise-lock/mortise/")
		if !ok {
			continue
		}
		switch dir := path[:strings.IndexAny(path, "/.")]; {
		case dir == "ops" || strings.HasPrefix(path, "node/logstore/mem."):
			return ""
		case dir != "proto" && dir != "internal" && dir != "placement": // libraries of the other components
			return dir
		}
	}
	return ""
}

// sumCounter adds up a counter over the workers of the given nodes.
func sumCounter(counter func(worker.Counters) uint64, nodes ...*node) (sum int) {
	for _, n := range nodes {
		for _, l := range n.loops {
			sum += int(counter(l.w.Counters()))
		}
	}
	return sum
}
