//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/shard"
)

// deadShardScenario returns a cluster in which shard dead loses its quorum when kill is called, and shard live does
// not. The nodes become silent, so that no connection reports their failure.
func deadShardScenario(t *testing.T, gateways int) (w *World, dead, live shard.ID, kill func() (heal func())) {
	w = scenario(t, Config{Seed: 1, Nodes: 5, Replicas: 3, Shards: 5, Gateways: gateways, NoHistory: true})
	failing := func(id shard.ID) (replicas int) {
		for _, n := range w.nodes[3:] {
			if _, ok := n.loopOf(id).w.Status(id); ok {
				replicas++
			}
		}
		return replicas
	}
	for _, id := range w.lockShards() {
		if failing(id) == 2 {
			dead = id
		} else if w.Leader(id) <= 3 {
			live = id
		}
	}
	if dead == 0 || live == 0 {
		t.Fatalf("the layout has no suitable shards: %s", w.clusterStatus())
	}
	return w, dead, live, func() func() {
		a, b := w.Cut(w.Node(4)), w.Cut(w.Node(5))
		return func() { a(); b() }
	}
}

// namesIn returns n different names of a shard.
func namesIn(w *World, id shard.ID, n int) (names []string) {
	for i := 0; len(names) < n; i++ {
		if name := fmt.Sprint("many/", i); w.shardOf(name) == id {
			names = append(names, name)
		}
	}
	return names
}

var _ = sample.Add(TestDeadShardDoesNotDisplaceRenewals)

// Whatever an application does in a dead shard, the renewals of its other lock still get past a silent gateway.
func TestDeadShardDoesNotDisplaceRenewals(t *testing.T) {
	const clients = 48
	for _, use := range []string{"new wait", "earlier wait", "suspended hold"} {
		for _, gateways := range []int{2, 3, 12} {
			t.Run(fmt.Sprintf("%s/%d gateways", use, gateways), func(t *testing.T) {
				w, dead, live, kill := deadShardScenario(t, gateways)
				var held []*Grant
				for i := range clients {
					s := w.AddClient().Open(defaultTTL)
					held = append(held, s.Acquire(exclusive(w.NameIn(live, i), Wait)))
					switch req := exclusive(w.NameIn(dead, i), Wait); use {
					case "new wait":
						w.after(2*defaultTTL, func() { s.Acquire(req) })
					case "earlier wait":
						s.Acquire(exclusive(w.NameIn(dead, 0), Wait))
					default:
						req.MaxSuspend = 300 * second
						s.Acquire(req)
					}
					w.Run(defaultTTL / clients)
				}
				w.Run(defaultTTL / 2)
				kill()
				for gateway := range min(gateways, 3) {
					w.Run(3 * defaultTTL)
					heal := w.Cut(w.Gateway(gateway + 1))
					w.Run(2 * defaultTTL)
					expectProtected(t, w, held)
					heal()
				}
			})
		}
	}
}

var _ = sample.Add(TestDeadShardDoesNotBlockOthers)

// However many calls a client makes in a dead shard, its calls to another shard wait for at most hedge_delay.
func TestDeadShardDoesNotBlockOthers(t *testing.T) {
	const calls, hedgeDelay = 10_000, 3 * second
	for _, load := range []string{"burst", "stream", "releases"} {
		t.Run(load, func(t *testing.T) {
			w, dead, live, kill := deadShardScenario(t, 3)
			s, names := w.AddClient().Open(defaultTTL), namesIn(w, dead, calls)
			var grants []*Grant
			if load == "releases" {
				for _, name := range names {
					grants = append(grants, s.Acquire(exclusive(name, Wait)))
				}
			}
			w.Run(defaultTTL)
			heal := kill()
			var probes, granted int
			var worst Time
			probe := func() {
				began := w.now
				probes++
				s.Acquire(exclusive(w.NameIn(live, probes), Wait)).onGranted = func(g *Grant) {
					granted, worst = granted+1, max(worst, w.now-began)
					g.Release()
				}
			}
			for i, name := range names {
				if load == "releases" {
					grants[i].Release()
				} else {
					grants = append(grants, s.Acquire(exclusive(name, Wait)))
				}
				if i%100 == 99 {
					probe()
				}
				if load == "stream" {
					w.Run(2 * ms)
				}
			}
			for range 20 {
				w.Run(second)
				probe()
			}
			w.Run(hedgeDelay)
			t.Logf("the slowest call to the live shard took %v", worst)
			if granted != probes || worst > hedgeDelay {
				t.Errorf("%d of %d calls to the live shard completed, the slowest in %v", granted, probes, worst)
			}
			heal()
			w.Run(2 * defaultTTL)
			pending := slices.ContainsFunc(grants, (*Grant).pending)
			if pending || load == "releases" && s.core.Len() > 0 || len(w.problems) > 0 {
				t.Errorf("the calls did not complete after the outage; %v", w.problems)
			}
		})
	}
}
