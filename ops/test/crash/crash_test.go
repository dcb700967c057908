//go:build system

package crash

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/shard"
)

var (
	clones = flag.Int("clones", 25, "number of crashes in TestPowerLoss")
	seed   = flag.Uint64("seed", 1, "seed that selects the surviving data; 0: random")
)

func TestMain(m *testing.M) {
	sample.Select()
	m.Run()
}

var _ = sample.Add(TestPowerLoss)

// TestPowerLoss cuts the power of all nodes at once. Every acknowledged hold, queue position and fencing token
// must survive and no lock may be granted twice, whichever node is elected leader afterwards.
func TestPowerLoss(t *testing.T) {
	t.Parallel()
	c := start(t, nil)
	began := time.Now()
	s := crash(t, c, *clones)
	for _, f := range s.found {
		t.Error("violation:", f)
	}
	t.Logf("%d crashes under load in %v: %d grants acknowledged; verified %d holds, %d waits, %d ended holds; "+
		"after %d restarts %d leaders rejected %d names that were held and granted %d that were free",
		s.crashes, time.Since(began).Round(time.Second), s.grants, s.holds, s.waits, s.ended, s.restarts, s.leaders,
		s.rejected, s.fresh)
	t.Logf("measured at %d crashes: %v", s.measured, s.lost)
	if s.holds == 0 || s.waits == 0 || s.ended == 0 || s.rejected == 0 || s.fresh == 0 {
		t.Error("a check was never exercised; see the counts above")
	}
	if s.lost.bytes == 0 || s.lost.entries == 0 {
		t.Error("no unsynced data was lost, so the test is vacuous")
	}
}

// TestLostSyncsAreFound validates the verifier: it must detect disks that skip or defer syncs.
func TestLostSyncsAreFound(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		name  string
		late  bool
		about func(path string) bool
	}{
		{"WAL", false, func(p string) bool { return strings.HasSuffix(p, ".log") }},
		// Equivalent to nodes that acknowledge entries before syncing them.
		{"WAL, late", true, func(p string) bool { return strings.HasSuffix(p, ".log") }},
		{"snapshots", false, func(p string) bool { return strings.Contains(p, "/snapshots/") }},
		{"snapshot directory", false, func(p string) bool { return strings.HasSuffix(p, "/snapshots") }},
		{"log directory", false, func(p string) bool { return strings.HasSuffix(p, "/log") }},
	} {
		t.Run(x.name, func(t *testing.T) {
			t.Parallel()
			l := &syncFault{matches: x.about, late: x.late}
			c := start(t, l)
			if s := crash(t, c, 3); len(s.found) > 0 {
				t.Fatalf("violation before the sync fault was enabled: %s", s.found[0])
			}
			l.enabled.Store(true)
			if s := crash(t, c, 300); len(s.found) == 0 {
				t.Errorf("the sync fault was not detected in %d crashes", s.crashes)
			} else {
				t.Logf("found: %s", s.found[0])
			}
		})
	}
}

// summary accumulates the results of a series of crashes.
type summary struct {
	crashes, grants, holds, waits, ended int
	restarts, leaders, rejected, fresh   int
	measured                             int // crashes whose loss was measured
	lost                                 loss
	// largest is the largest fencing token acknowledged in each shard before the crash.
	largest map[shard.ID]uint64
	found   []string
}

func crash(t *testing.T, c *cluster, times int) *summary {
	t.Helper()
	from := cmp.Or(*seed, rand.Uint64())
	t.Logf("replay: make test-system RUN=TestPowerLoss ARGS='-clones %d -seed %d'", *clones, from)
	rng := rand.New(rand.NewPCG(from, 1))
	ctx, stop := context.WithCancel(context.Background())
	r := &record{}
	clients := load(ctx, t, c, r, 8)
	defer func() {
		stop()
		clients.Wait()
	}()
	s := &summary{largest: map[shard.ID]uint64{}}
	for ; s.crashes < times && len(s.found) == 0 && !t.Failed(); s.crashes++ {
		if err := r.progress(ctx, s.crashes == 0, rng.IntN(40)); err != nil {
			t.Fatal(err)
		}
		percent := rng.IntN(101)
		if rng.IntN(3) == 0 {
			percent = 0
		}
		measure := s.crashes%5 == 0
		x := c.crash(rng, r, percent, measure)
		v := &verifier{summary: s, before: x.before, after: x.after}
		if measure { // before recovery writes to the disks
			s.measured++
			s.lost.add(x.lossless, x.disks)
		}
		if err := v.verify(x.disks); err != nil {
			s.found = append(s.found, fmt.Sprintf("crash %d, with %d%% of unsynced data surviving: %v",
				s.crashes, percent, err))
		}
	}
	r.mu.Lock()
	s.grants = r.grants
	r.mu.Unlock()
	return s
}

func wait(d time.Duration) { <-time.After(d) }
