package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/sdk/core"
)

// checkResumption verifies that a hold which has just resumed was not interrupted: no later holder in a conflicting
// mode began before the resuming renewal was sent. Unlike the other checks, it excuses no forced release, recovery or
// promotion. It goes back to the latest change of the hold's tag within its lease, since a naming can revive a hold.
func (g *Grant) checkResumption() {
	w, ttl := g.s.w, g.s.core.TTL()
	age := g.s.c.p.local() - (g.grantedUntil + core.Margin(ttl, driftPPM) - ttl)
	sentAt := w.now - age*102/100 // or later, with any drift
	mode := modeOf(g.Req.Mode)
	for _, e := range slices.Backward(w.history) {
		if Time(e.At) < g.taggedAt {
			return
		}
		if e.Kind == history.BeliefBegins && Time(e.At) < sentAt && e.Name == g.Req.Name && e.Token > g.Token &&
			(e.Mode != mode || mode == history.Exclusive) {
			w.violate("resumption", fmt.Sprintf("%s resumed %s with token %d, although %s began to hold it with "+
				"token %d at %v", g.s.Name, e.Name, g.Token, e.Session, e.Token, Time(e.At)))
			return
		}
	}
}

// watchSuspension requires a hold that has just been suspended to resume, or to be reported as lost.
func (g *Grant) watchSuspension() {
	first := g.firstDeadline // a later suspension has another
	g.s.w.progress.watchCall(g.s.subject(g.Req.Name), "resumption", func() bool {
		return g.suspended && g.firstDeadline == first && g.State == Held && !g.s.closed
	})
}
