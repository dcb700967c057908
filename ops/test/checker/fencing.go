package checker

import "github.com/mortise-lock/mortise/ops/test/history"

// checkFencing replays the writes to the fenced store and verifies each decision to accept or reject.
func (x *index) checkFencing() {
	type last struct {
		token uint64
		event int
	}
	seen := map[string]last{}
	for i := range x.ev {
		e := &x.ev[i]
		if e.Kind != history.Write {
			continue
		}
		x.opts.Stats.Writes++
		if e.Unchecked {
			continue
		}
		s, ok := seen[e.Name]
		should := !ok || e.Token >= s.token
		switch {
		case e.Accepted && !should:
			x.report("P2", "fence", i, []int{s.event, i}, "store of %q: stale write accepted: at %v client %d wrote "+
				"with token %d, after client %d wrote with token %d at %s",
				e.Name, when(e.At), e.Client, e.Token, x.ev[s.event].Client, s.token, x.at(s.event))
		case !e.Accepted && should:
			x.report("P2", "fence", i, []int{i},
				"store of %q: valid write rejected: at %v client %d wrote with token %d; the greatest token seen is %d",
				e.Name, when(e.At), e.Client, e.Token, s.token)
		}
		if e.Accepted && should {
			seen[e.Name] = last{e.Token, i}
		}
	}
}
