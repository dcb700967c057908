package mortise

import (
	"cmp"
	"context"
	"slices"

	"github.com/mortise-lock/mortise/sdk/core"
)

// use marks the point at which work begins under grants of one session, all with the same options. A grant that ends
// before that point leaves no minimum hold and no lock-delay, so the work must not begin if use returns an error. The
// grants have then ended.
func use(ctx context.Context, grants ...*Grant) error {
	if !grants[0].unused {
		return nil
	}
	err := context.Cause(ctx)
	if err == nil {
		acquires := make([]*core.Acquire, len(grants))
		for i, g := range grants {
			acquires[i] = g.acquire
		}
		used := false
		grants[0].s.step(func(c *core.Session, now core.Time, out *core.Output) { used = c.Use(now, acquires, out) })
		if used {
			for _, g := range grants {
				g.unused = false
			}
			return nil
		}
	}
	for _, g := range grants {
		if lost, ok := g.cause().(*LostError); ok && lost.Reason != LostClosed {
			err = cmp.Or(err, error(lost))
		}
		g.discard()
	}
	return cmp.Or(err, errSessionClosed)
}

// withLaterUse returns the options of an acquire whose caller calls use itself.
func withLaterUse(opts []AcquireOption) []AcquireOption {
	if len(opts) == 0 {
		return nil // the grant has no minimum hold and no lock-delay
	}
	return append(slices.Clip(opts), acquireOption(func(s *acquireSettings) { s.callerUses = true }))
}
