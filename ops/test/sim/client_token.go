package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// changeMinHold schedules up to three changes of a grant's minimum hold, which may follow the release. Their times are
// independent, so a lower seq often arrives after a higher one, as a delayed request would.
func (c *Client) changeMinHold(g *Grant) {
	w := c.w
	for i := range w.rng.Uint64N(4) {
		req := &lockv1.SetMinHoldRequest{Name: g.Req.Name, Token: g.Token, Seq: i + 1, MinHoldMs: w.rng.Uint64N(3000)}
		c.p.later(w.upTo(g.Req.MinHold), func() { c.setMinHold(req, 0) })
	}
}

// setMinHold calls SetMinHold once, and records the call in the history. reservation is 0 unless the token is that
// of a claim.
func (c *Client) setMinHold(req *lockv1.SetMinHoldRequest, reservation uint64) {
	w := c.w
	w.stats.Ops++
	e := history.Event{
		Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.SetMinHold, Call: w.newCall(), Name: req.Name,
		Token: req.Token, Seq: req.Seq, MinHold: history.Time(Time(req.MinHoldMs) * ms), Reservation: reservation,
	}
	w.record(e)
	c.unary(c.randomGateway(), req, 3*second, func(_ any, f *lockv1.Failure) {
		e.Kind = history.Return
		switch {
		case f == nil && reservation != 0:
			e.Outcome = history.OK
			w.cover(pathReservationChanged)
		case f == nil:
			e.Outcome = history.OK
			w.cover(pathSetMinHold)
		case reason.Of(f) == reason.ReservationEnded:
			e.Outcome = history.Ended
		}
		w.record(e)
	})
}

// checkToken calls CheckToken for a granted hold. The token must be current if the holder still relies on it when the
// response arrives, and must not be if the hold had ended before the call (P3).
func (c *Client) checkToken(h heldToken) {
	w := c.w
	w.stats.Ops++
	hadEnded := w.hasEnded(h)
	req := &lockv1.CheckTokenRequest{Name: h.name, Token: h.token}
	c.unary(c.randomGateway(), req, 3*second, func(resp any, f *lockv1.Failure) {
		if f != nil {
			return
		}
		w.cover(pathCheckToken)
		reliedOn := slices.ContainsFunc(w.online.beliefs[h.name], func(b *history.Event) bool {
			return b.Token == h.token && !w.online.excused(b)
		})
		switch current := resp.(*lockv1.CheckTokenResponse).Current; {
		case current && hadEnded && !w.rolledBack(h.name):
			w.violate("P3", fmt.Sprintf("CheckToken accepted token %d of %s, whose hold had ended", h.token, h.name))
		case !current && reliedOn:
			w.violate("P3", fmt.Sprintf("CheckToken rejected token %d of %s, which is in use", h.token, h.name))
		}
	})
}
