//go:build system

package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

// An overload costs little throughput, and starves no tier. At two, four and eight times the sustainable rate, at least
// 80% of that rate is served, and each tier gets at least half of its offered share.
func TestScaleGoodput(t *testing.T) {
	const fastShare, duration = 0.7, 15 * second
	// released is the rate that 9b0f3142 sustains, so that a slower build cannot lower its own bar.
	for _, c := range []struct{ clients, released int }{{30, 832}, {300, 768}, {900, 640}} {
		newCluster := func(t *testing.T) *fleet {
			w := scaleScenario(t, Config{Shards: 3, CPUCost: 1})
			f := newFleet(t, w, c.clients, 6)
			w.cfg.CPUCost = 48
			w.Run(defaultTTL)
			return f
		}
		t.Run(fmt.Sprint(c.clients, " clients"), func(t *testing.T) {
			sustainable := *sustainableFlag
			if sustainable == 0 {
				sustainable = max(c.released, loadgen.SustainableRate(256, func(rate int) (sustained bool) {
					t.Run(fmt.Sprint("search ", rate), func(t *testing.T) {
						f := newCluster(t)
						counts := f.offerMixed(rate, fastShare, duration)
						f.w.Run(pairTimeout)
						sustained = 100*counts.served() > 99*counts.offered()
					})
					return sustained
				}))
			}
			t.Logf("the sustainable rate is %d pairs/s", sustainable)
			for _, factor := range []int{2, 4, 8} {
				t.Run(fmt.Sprint(factor, " times"), func(t *testing.T) {
					f := newCluster(t)
					counts := *f.offerMixed(factor*sustainable, fastShare, duration)
					percent := func(n int) int { return 100 * n / (sustainable * int(duration/second)) }
					all, strict, fast :=
						percent(counts.served()), percent(counts[strictTier].served), percent(counts[fastTier].served)
					t.Logf("%d%% of the sustainable rate: %d%% strict and %d%% fast", all, strict, fast)
					if all < 80 || float64(strict) < 50*(1-fastShare) || float64(fast) < 50*fastShare {
						t.Error("want at least 80%: 15% strict and 35% fast")
					}
					f.w.Run(defaultTTL)
					f.checkKept()
				})
			}
		})
	}
}

// Clients that wait without a limit for far more than the cluster can serve lose no lock. Their renewals alone need a
// third of the gateways' CPU. A node that leads most shards renews much later than the other nodes do.
func TestScalePatientClientsKeepTheirLocks(t *testing.T) {
	for _, c := range []struct {
		leaders []int // by shard
		cleanup Time  // for the releases and cancels that remain when the load ends
	}{
		{[]int{1, 1, 2, 2, 3, 3}, 3 * defaultTTL},
		{[]int{1, 1, 1, 1, 2, 3}, 3 * defaultTTL},
		{[]int{1, 1, 1, 1, 1, 2}, 3 * defaultTTL},
		// Renewals need over half of the only leading node, which has time for about 130 commands per second.
		{[]int{1, 1, 1, 1, 1, 1}, 9 * defaultTTL},
	} {
		t.Run(fmt.Sprint("leaders ", c.leaders), func(t *testing.T) {
			w := scaleScenario(t, Config{Shards: len(c.leaders), CPUCost: 1})
			for i, id := range w.lockShards() {
				if !w.Transfer(id, c.leaders[i]) {
					t.Fatalf("node %d does not lead shard %d", c.leaders[i], id)
				}
			}
			overloadWithPatientClients(t, w, c.cleanup)
		})
	}
}

func overloadWithPatientClients(t *testing.T, w *World, cleanup Time) {
	t.Helper()
	const clients, pairsEach = 900, 7
	f := newFleet(t, w, clients, 6)
	w.cfg.CPUCost = 96
	w.Run(defaultTTL)
	var pending []*Grant
	served := 0
	for end := w.now + 30*second; w.now < end; w.Run(w.exp(second / (clients * pairsEach))) {
		g := f.acquire(Wait)
		g.onGranted = func(g *Grant) { served++; g.Release() }
		pending = append(pending, g)
	}
	t.Logf("%d pairs/s were served", served/30)
	for _, g := range pending {
		if g.pending() {
			g.Cancel()
		}
	}
	w.Run(cleanup)
	f.checkKept()
}

// A shard whose commits are slow is not stalled, and a client's releases share its commits.
func TestScaleReleasesShareSlowSyncs(t *testing.T) {
	const locks, limit = 200, 10 * second
	w := scaleScenario(t, Config{Shards: 1})
	s := w.AddClient().Open(defaultTTL)
	var grants []*Grant
	for i := range locks {
		grants = append(grants, w.Lock(s, exclusive(fmt.Sprint("slow/", i), Wait), second))
	}
	w.Run(defaultTTL)
	w.cfg.Sync = 1200 * ms
	began := w.now
	for _, g := range grants {
		g.Release()
	}
	w.Until(300*second, func() bool { return s.core.Len() == 0 })
	took := w.now - began
	t.Logf("%d releases took %v", locks, took)
	if took > limit {
		t.Errorf("want at most %v", limit)
	}
}
