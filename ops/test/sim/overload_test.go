//go:build system

package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/proto/fast"
)

// This file checks P11 beyond three times the sustainable rate.

// fastPair acquires a fresh fast lock in the next session, and releases it. Like the strict acquires of offerMixed, it
// waits for at most pairTimeout. It calls granted if it gets the lock.
func (f *fleet) fastPair(granted func()) {
	f.serial++
	s := f.sessions[f.serial%len(f.sessions)]
	h := s.c.newFastHold(fmt.Sprintf("fleet/%054d", f.serial), fast.DefaultTTL)
	h.s = s
	h.acquire(true, pairTimeout, func(h *fastHold) {
		granted()
		h.releaseAt(f.w.now)
	})
}

// No rate of new work costs a hold. The renewals of 900 clients need a fifth of the gateways' CPU, and those of 1,400
// a third.
func TestScaleNewWorkCostsNoHold(t *testing.T) {
	for _, c := range []struct {
		clients, pairsEach int
		fastShare          float64
	}{{900, 7, 0.7}, {900, 7, 0}, {900, 7, 1}, {900, 30, 0.7}, {1400, 7, 0.7}, {30, 500, 0.7}} {
		t.Run(fmt.Sprintf("%d clients, %d pairs each, %.0f%% fast", c.clients, c.pairsEach, 100*c.fastShare),
			func(t *testing.T) {
				w := scaleScenario(t, Config{Shards: 6, CPUCost: 1})
				f := newFleet(t, w, c.clients, 6)
				w.cfg.CPUCost = 64
				w.Run(defaultTTL)
				f.offerMixed(c.clients*c.pairsEach, c.fastShare, 30*second)
				w.Run(defaultTTL)
				f.checkDrained()
			})
	}
}

// The result of a renewal counts for as long as the lease has room for it.
func TestScaleLateResultsCount(t *testing.T) {
	for _, delay := range []Time{3500 * ms, 4500 * ms} {
		t.Run(delay.String(), func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Shards: 6, NoHistory: true})
			f := newFleet(t, w, 30, 6)
			w.Run(defaultTTL)
			var heal []func()
			for _, n := range w.nodes {
				for _, g := range w.gws {
					heal = append(heal, w.Slow(n.p.id, g.p.id, delay))
				}
			}
			w.Run(6 * defaultTTL)
			for _, h := range heal {
				h()
			}
			f.checkDrained()
		})
	}
}

// After an outage has ended all leases, new acquires do not wait for the releases of the lost holds.
func TestScaleRecoveryPrecedesCleanup(t *testing.T) {
	const limit = 2 * second
	w := scaleScenario(t, Config{Shards: 6, CPUCost: 1})
	f := newFleet(t, w, 60, 1667)
	w.cfg.CPUCost = 20
	w.Run(defaultTTL)
	w.PauseAll(11 * second)
	w.Run(11 * second)
	began, granted := w.now, 0
	for range f.sessions {
		f.acquire(Wait).onGranted = func(*Grant) { granted++ }
	}
	w.Until(60*second, func() bool { return granted == len(f.sessions) })
	took := w.now - began
	t.Logf("%d free locks took up to %v", granted, took)
	if took > limit {
		t.Errorf("want at most %v", limit)
	}
	w.Until(120*second, func() bool { holds, _ := f.state(); return holds == granted })
	t.Logf("the lost holds were free after %v", w.now-began)
	if holds, _ := f.state(); holds != granted {
		t.Errorf("%d lost holds remain", holds-granted)
	}
}

// A client that takes one lock at a time is served, although every other account keeps four pairs in flight and one
// round of their turns takes more than a second.
func TestScaleModestAmongManyAccounts(t *testing.T) {
	const accounts, pairsEach = 1200, 4
	w := scaleScenario(t, Config{Shards: 6, CPUCost: 32})
	f, modest := newFleet(t, w, accounts, 1), w.AddClient().Open(defaultTTL)
	w.Lock(modest, exclusive("modest/first", Wait), 20*second).Release()
	stopped, pairs := false, 0
	var pair func(*Session)
	pair = func(s *Session) {
		if !stopped {
			f.serial++
			g := s.Acquire(exclusive(fmt.Sprint("pair/", f.serial), Wait))
			g.onGranted = func(g *Grant) { pairs++; g.Release() }
			g.onEnded = func(*Grant) { w.after(0, func() { pair(s) }) }
		}
	}
	for i := range accounts * pairsEach {
		pair(f.sessions[i%accounts])
	}
	w.Run(5 * second)
	start, pairsBefore := w.now, pairs
	var slowest Time
	for i, wait := range append(make([]Time, 40), Wait, Wait, Wait) {
		began := w.now
		g := w.Lock(modest, exclusive(fmt.Sprint("modest/", i), wait), 20*second)
		slowest = max(slowest, w.now-began)
		if g.State != Held {
			t.Errorf("acquire %d with a wait of %v was not granted after %v", i, wait, w.now-began)
			g.Cancel()
			continue
		}
		g.Release()
		w.Until(20*second, func() bool { return g.State == Done })
		w.Run(100 * ms)
	}
	t.Logf("the slowest took %v, beside %.0f pairs/s", slowest, float64(pairs-pairsBefore)/(w.now-start).Seconds())
	stopped = true
	f.checkDrained()
}

// A failure costs no hold either if new work continues, and so competes with the renewals that the failure has delayed.
func TestScaleFailureDuringNewWork(t *testing.T) {
	const clients, pairsEach = 900, 30
	for _, failure := range []struct {
		name   string
		inject func(*World)
	}{
		{"pause of all nodes", func(w *World) { w.PauseAll(defaultTTL / 3) }},
		{"crash of the leader", func(w *World) {
			leader := w.Leader(1)
			w.Crash(leader)
			w.after(defaultTTL, func() { w.Restart(leader) })
		}},
	} {
		for _, fastShare := range []float64{0, 0.7, 1} {
			t.Run(fmt.Sprintf("%s, %.0f%% fast", failure.name, 100*fastShare), func(t *testing.T) {
				w := scaleScenario(t, Config{Shards: 3, CPUCost: 1})
				f := newFleet(t, w, clients, 6) // they renew at all phases of the failure
				w.cfg.CPUCost = 64
				w.Run(defaultTTL)
				f.offerMixed(clients*pairsEach, fastShare, 3*second)
				failure.inject(w)
				f.offerMixed(clients*pairsEach, fastShare, defaultTTL)
				w.Run(defaultTTL)
				f.checkKept() // an abandoned acquire may expire before its cancel arrives
			})
		}
	}
}
