package loadgen

import (
	"fmt"
	"strings"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
)

type endedGrant struct {
	Grant
	err error
}

func (g endedGrant) Err() error { return g.err }

// A loss counts by its cause, whether a release or the sweep of the long-lived locks finds it.
func TestLossesAreCountedByCause(t *testing.T) {
	g := &generator{tallies: newTallies()}
	for _, why := range []mortise.LostReason{
		mortise.LostDeadline, mortise.LostDeadline, mortise.LostExpired, mortise.LostForced,
	} {
		err := &mortise.LostError{Reason: why}
		g.held = append(g.held, endedGrant{err: err})
		g.recordLocked(mortise.Strict, 0, fmt.Errorf("%w: %w", mortise.ErrNotHeld, err))
	}
	g.recordLocked(mortise.Strict, 0, mortise.ErrNotHeld)
	g.sweepHeldLocked()
	total := newTallies()
	total.merge(g.report(true))
	const want = "9 lost (4 by the client's deadline, 2 by expiry, 3 otherwise)"
	if got := total.result(0, 0).String(); !strings.Contains(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
