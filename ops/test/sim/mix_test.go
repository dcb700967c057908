//go:build system

package sim

import (
	"fmt"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// The tiers, as indexes of a mixCounts.
const (
	strictTier = iota
	fastTier
)

// tierCounts counts the acquires of one tier. An acquire is served if it is granted within pairTimeout.
type tierCounts struct{ offered, served, shed int }

type mixCounts [2]tierCounts

func (c mixCounts) served() int  { return c[strictTier].served + c[fastTier].served }
func (c mixCounts) offered() int { return c[strictTier].offered + c[fastTier].offered }

// offerMixed starts pairs as a Poisson process, of which fastShare use the fast tier, and returns when the last pair
// has started. The result keeps counting the pairs that are served afterwards. With -v, offerMixed prints each second.
func (f *fleet) offerMixed(rate int, fastShare float64, duration Time) *mixCounts {
	w, counts := f.w, new(mixCounts)
	var waiting [2]int
	w.onReply = func(r *gwcore.Reply) {
		if a, ok := r.Call.Request.(*lockv1.AcquireRequest); ok && reason.Of(r.Failure) == reason.Overloaded {
			counts[tierOf(a)].shed++
		}
	}
	defer func() { w.onReply = nil }()
	start := func(tier int) (served func()) {
		counts[tier].offered++
		waiting[tier]++
		pending := true
		end := func() {
			if pending {
				pending = false
				waiting[tier]--
			}
		}
		w.after(pairTimeout, end)
		return func() { counts[tier].served++; end() }
	}
	var before mixCounts
	for i := range duration / second {
		w.after((i+1)*second, func() {
			describe := func(tier int) string {
				now, then := counts[tier], before[tier]
				return fmt.Sprintf("%5d served, %5d waiting, %5d shed",
					now.served-then.served, waiting[tier], now.shed-then.shed)
			}
			f.t.Logf("second %2d: strict %s; fast %s", i+1, describe(strictTier), describe(fastTier))
			before = *counts
		})
	}
	nodeBefore, gatewayBefore := f.cpuUsed()
	for end := w.now + duration; w.now < end && len(w.problems) == 0; w.Run(w.exp(second / Time(rate))) {
		if w.chance(fastShare) {
			f.fastPair(start(fastTier))
		} else {
			served := start(strictTier)
			f.acquire(pairTimeout).onGranted = func(g *Grant) { served(); g.Release() }
		}
	}
	node, gateway := f.cpuUsed()
	seconds := int(duration / second)
	f.t.Logf("%d pairs/s for %v: %d strict and %d fast pairs/s; workers %d%% busy, gateways %d%%", rate, duration,
		counts[strictTier].served/seconds, counts[fastTier].served/seconds,
		100*(node-nodeBefore)/duration, 100*(gateway-gatewayBefore)/duration)
	return counts
}

func tierOf(a *lockv1.AcquireRequest) int {
	if a.Tier == lockv1.Tier_TIER_FAST {
		return fastTier
	}
	return strictTier
}
