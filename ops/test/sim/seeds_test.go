package sim

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/mortise-lock/mortise/shard"
)

var (
	seedsFlag  = flag.Int("seeds", 20, "how many seeds TestSeeds runs")
	firstFlag  = flag.Uint64("first", 0, "the first seed")
	replayFlag = flag.Int64("replay", -1, "run only this seed")
	traceFlag  = flag.Bool("trace", false, "print the full trace")
	allFlag    = flag.Bool("all", false, "continue after a failed seed, and print no trace")
	onlyFlag   = flag.String("only", "", "in every seed, inject only the faults whose names contain this string")
	withFlag   = flag.String("with", "", "run only the seeds that have all of these faults or reduced limits")
	tailFlag   = flag.Int("tail", 80, "lines of the trace that a failure prints")
)

// fixedSeeds is the number of seeds, starting from 0, that the suite seeds of `make qualify` runs.
const fixedSeeds = 1000

// runSeed runs one seed deterministically. If the seed has a restore, the result combines both histories.
func runSeed(t *testing.T, seed uint64, trace func(string)) Result {
	r := Run(prepareSeed(t, seed, trace))
	if r.Restore == nil {
		return r
	}
	restored := RunRestored(prepareSeed(t, seed, trace), r.Restore)
	restored.Hash ^= r.Hash
	restored.Elapsed += r.Elapsed
	restored.Stats.add(&r.Stats)
	return restored
}

// prepareSeed seeds crypto/rand and returns the seed's configuration.
func prepareSeed(t *testing.T, seed uint64, trace func(string)) Config {
	cryptotest.SetGlobalRandom(t, seed) // raft's election jitter
	c := Swarm(seed)
	if *onlyFlag != "" {
		c.Faults.Single = nil
		for f := range c.Faults.Weights {
			c.Faults.Weights[f] = 0
			if strings.Contains(faultTable[f].name, *onlyFlag) {
				c.Faults.Weights[f] = 1
			}
		}
	}
	c.Trace = trace
	return c
}

// wanted reports whether the seed passes the -with filter.
func wanted(seed uint64) bool {
	c := Swarm(seed)
	enabled := reducedLimits(&c)
	for f, weight := range c.Faults.Weights {
		if weight > 0 && (c.Driver || f < int(FaultMoveReplica)) {
			enabled = append(enabled, faultTable[f].name)
		}
	}
	if c.Regions > 1 {
		enabled = append(enabled, "several regions")
	}
	if c.Restore {
		enabled = append(enabled, FaultRestore.String())
	}
	if c.Clocks == MinorityWrong {
		enabled = append(enabled, FaultWrongClock.String())
	}
	if c.ClusterVersion == 1 {
		enabled = append(enabled, "version 1")
	}
	if c.TokenFloor > lowTokenFloor {
		enabled = append(enabled, "high floor")
	}
	if c.Load.Reserve > 0 {
		enabled = append(enabled, "reservations")
	}
	if c.Load.Pool > 0 {
		enabled = append(enabled, "pools")
	}
	if c.Load.SetLimit > 0 {
		enabled = append(enabled, "changing limits")
	}
	if c.Load.Multiplex > 0 {
		enabled = append(enabled, "scripts on streams")
	}
	if c.OverQuota > 0 {
		enabled = append(enabled, "quota rejections")
	}
	if slices.Contains(c.Faults.Single, FaultRegionOutage) {
		enabled = append(enabled, FaultRegionOutage.String())
	}
	if len(c.Faults.Single) > 0 {
		enabled = append(enabled, "single failures")
	}
	all := strings.Join(enabled, ",")
	return !slices.ContainsFunc(strings.Split(*withFlag, ","), func(s string) bool { return !strings.Contains(all, s) })
}

// reducedLimits names the groups of limits that the seed has reduced.
func reducedLimits(c *Config) (groups []string) {
	l := &c.ShardLimits
	for name, reduced := range map[string]bool{
		"short retention": l.Retention.Idle > 0,
		"few records":     l.LossesPerRegistration+l.Tombstones+l.MovedSpans > 0,
		"small messages":  l.ChunkBytes > 0,
		"small gateway":   c.SmallGateway.Calls > 0,
		"small tables":    l.HoldsPerRegistration+l.ResultsPerRegistration+l.Holds+l.Registrations > 0,
	} {
		if reduced {
			groups = append(groups, name)
		}
	}
	return groups
}

// traceTail is a ring buffer of the last trace lines.
type traceTail struct {
	lines []string
	next  int
}

func (l *traceTail) add(s string) {
	if len(l.lines) < max(*tailFlag, 1) {
		l.lines = append(l.lines, s)
		return
	}
	l.lines[l.next] = s
	l.next = (l.next + 1) % len(l.lines)
}

func (l *traceTail) String() string {
	return strings.Join(append(append([]string(nil), l.lines[l.next:]...), l.lines[:l.next]...), "\n")
}

// failSeed reruns a failed seed with tracing, and reports the violation, the replay command and the end of
// the trace.
func failSeed(t *testing.T, seed uint64, r Result) {
	t.Helper()
	last := &traceTail{}
	again := runSeed(t, seed, last.add)
	same := "deterministic"
	if again.Hash != r.Hash {
		same = "NONDETERMINISTIC: the rerun differed"
	}
	t.Fatalf("seed %d: %v\nreplay (%s): %s\nlast events:\n%s", seed, r.Problems[0], same, replayCommand(seed), last)
}

func replayCommand(seed uint64) string {
	return fmt.Sprintf("go test ./ops/test/sim -count=1 -run TestSeeds -args -replay %d -trace", seed)
}

// TestSeeds runs a range of seeds, and prints statistics. With 200 seeds or more, it also fails if a path of
// coverage.go was never taken, if few holds of dead clients expired during a failure, or if under a fifth of the seeds
// had a hold that P12 required to survive. With 500 or more, each kind of fault must occur in 1% of the seeds.
func TestSeeds(t *testing.T) {
	first, n := *firstFlag, *seedsFlag
	if *replayFlag >= 0 {
		first, n = uint64(*replayFlag), 1
	}
	var trace func(string)
	if *traceFlag {
		trace = func(s string) { fmt.Println(s) }
	}
	var sum Stats
	var virtual time.Duration
	var hash uint64 // equal for two builds if they run the seeds identically
	var with [numFaults]int
	var withPath [numPaths]int
	var withSurvivors int
	ran, began, lastReport := 0, time.Now(), time.Now()
	for seed := first; seed < first+uint64(n); seed++ {
		if n > 1 && !wanted(seed) {
			continue
		}
		ran++
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := runSeed(t, seed, trace)
			sum.add(&r.Stats)
			virtual += r.Elapsed
			hash ^= r.Hash
			withSurvivors += int(min(r.Stats.SurvivingHolds, 1))
			for f, k := range r.Stats.Faults {
				if k > 0 {
					with[f]++
				}
			}
			for p, k := range r.Stats.Paths {
				withPath[p] += int(min(k, 1))
			}
			if len(r.Problems) > 0 {
				if *allFlag {
					fmt.Printf("seed %d: %v\nreplay: %s\n", seed, r.Problems[0], replayCommand(seed))
					t.FailNow()
				}
				if trace != nil {
					t.Fatal(r.Problems[0])
				}
				failSeed(t, seed, r)
			}
		})
		if t.Failed() && !*allFlag {
			break
		}
		if time.Since(lastReport) > time.Minute {
			lastReport = time.Now()
			fmt.Printf("sim: %d of %d seeds from %d, %v simulated\n",
				seed-first+1, n, first, virtual.Round(time.Second))
		}
	}
	if ran == 0 {
		t.Fatalf("none of %d seeds matches -with %q", n, *withFlag)
	}
	took := time.Since(began)
	fmt.Printf("sim: %d seeds from %d: %v simulated in %v (%.0f times real time), %d events (%.0f a second), %d "+
		"operations, %d grants, %d describes, %d writes (%d rejected)\n",
		ran, first, virtual.Round(time.Second), took.Round(time.Millisecond), virtual.Seconds()/took.Seconds(),
		sum.Events, float64(sum.Events)/took.Seconds(),
		sum.Ops, sum.Grants, sum.Describes, sum.Writes, sum.WritesRejected)
	fmt.Printf("sim: %d snapshots, %d installed, %d transfers, %d operators, %d process pauses, %d stale frames, %d "+
		"corrupt disks detected; failed acquires by outcome %v; lost holds by reason %v\n",
		sum.Snapshots, sum.Installed, sum.Transfers, sum.Operators, sum.ProcessPauses, sum.Stale, sum.CorruptDisks,
		sum.Failed,
		sum.LostBy)
	fmt.Printf("sim: %d migration spans purged, %d unfrozen, %d imported, %d rejected; longest fault-free freeze "+
		"%v; slowest local grant in a partitioned region %v\n",
		sum.Spans[shard.SpanPurged], sum.Spans[shard.SpanUnfrozen], sum.Spans[shard.SpanImported],
		sum.Spans[shard.SpanRejected], sum.MaxFreeze, sum.MaxLocalGrant)
	fmt.Printf("sim: %d fast grants, %d extends that found the hold gone\n", sum.FastGrants, sum.FastLosses)
	fmt.Printf("sim: %d heartbeats repeated\n", sum.RepeatedHeartbeats)
	fmt.Printf("sim: P4: %d holds of dead clients judged, %d of them in a shard with a failed replica or link\n",
		sum.JudgedExpiries, sum.DegradedExpiries)
	if ran >= 200 && *withFlag+*onlyFlag == "" && sum.DegradedExpiries < uint64(ran/4) {
		t.Errorf("%d seeds judged only %d expiries during a failure", ran, sum.DegradedExpiries)
	}
	if ran >= 200 && *withFlag+*onlyFlag == "" && withSurvivors < ran/5 {
		t.Errorf("only %d of %d seeds had a hold that P12 required to survive a failure", withSurvivors, ran)
	}
	fmt.Printf("sim: P12: %d calls judged; %d holds in %d seeds survived a single failure; losses by exception",
		sum.WatchedCalls, sum.SurvivingHolds, withSurvivors)
	for e, k := range sum.ExcusedLosses {
		fmt.Printf("; %s %d", Exception(e), k)
	}
	fmt.Println()
	fmt.Printf("sim: %d calls were prompt in an undisturbed cluster\n", sum.PromptCalls)
	fmt.Printf("sim: tokens: %d grants compared by time, %d without a known proposal, %d with a discarded grant\n",
		sum.TimedGrants, sum.UntimedGrants, sum.RestoredGrants)
	if sum.UntimedGrants*100 > sum.TimedGrants && ran >= 20 {
		t.Errorf("the proposals of %d of %d grants are unknown", sum.UntimedGrants, sum.TimedGrants)
	}
	fmt.Printf("sim: trace hash %016x\n", hash)
	var b strings.Builder
	for f := range numFaults {
		fmt.Fprintf(&b, "; %s %d in %d seeds", f, sum.Faults[f], with[f])
	}
	fmt.Printf("sim: faults%s\n", b.String()[1:])
	b.Reset()
	for p, name := range pathNames {
		fmt.Fprintf(&b, "; %s %d in %d seeds", name, sum.Paths[p], withPath[p])
		// 500 random seeds can miss a rare path by chance, so only the fixed seeds must take every path.
		expected := ran >= 500 && first < fixedSeeds || ran >= 200 && path(p) < firstRarePath
		if expected && *withFlag+*onlyFlag == "" && withPath[p] == 0 {
			t.Errorf("none of %d seeds took the path %q", ran, name)
		}
	}
	fmt.Printf("sim: paths%s\n", b.String()[1:])
	if ran >= 500 && *withFlag == "" {
		for f := range numFaults {
			if with[f]*100 < ran {
				t.Errorf("fault %q happened in %d of %d seeds, which is less than 1%%", f, with[f], ran)
			}
		}
	}
}

// TestDeterminism checks that two runs of a seed are identical.
func TestDeterminism(t *testing.T) {
	for seed := uint64(100); seed < 103; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			a, b := runSeed(t, seed, nil), runSeed(t, seed, nil)
			if a.Hash != b.Hash || a.Stats != b.Stats {
				t.Fatalf("two runs differ: %x and %x", a.Hash, b.Hash)
			}
		})
	}
}

// TestTraceChangesNothing checks that tracing does not affect a run.
func TestTraceChangesNothing(t *testing.T) {
	for seed := uint64(200); seed < 203; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			a, b := runSeed(t, seed, nil), runSeed(t, seed, func(string) {})
			if a.Hash != b.Hash {
				t.Fatalf("got hash %x without tracing and %x with it", a.Hash, b.Hash)
			}
		})
	}
}
