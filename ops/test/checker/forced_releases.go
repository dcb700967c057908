package checker

import "github.com/mortise-lock/mortise/ops/test/history"

// force is an admin's forced release or session revocation. It may take effect at any point between two
// events.
type force struct {
	from, to int    // event indexes; to is len(events) if the outcome is unknown
	token    uint64 // fencing token of the affected hold, or 0 for all holds
}

// indexForces attaches forced releases to their locks and revocations to their sessions.
func (x *index) indexForces(invoked []int, returns map[uint64]int) {
	for _, i := range invoked {
		e := &x.ev[i]
		f := force{from: i, to: len(x.ev), token: e.Token}
		if e.Kind == history.Forced {
			f.to = i
		} else if r, ok := returns[e.Call]; ok && x.ev[r].Outcome != history.OutcomeUnknown {
			f.to = r
			if e.Name != "" {
				for _, h := range x.ev[r].Holders {
					l := x.lock(e.Name)
					l.ended[h.Token] = r
				}
			}
		}
		if e.Name != "" {
			l := x.lock(e.Name)
			l.forced = append(l.forced, f)
		} else if e.Session != "" {
			s := x.session(e.Session)
			s.forced = append(s.forced, f)
		}
	}
}

// forcedFrom returns the earliest event at which one of fs may have ended the hold with the given fencing
// token, whose acquire was invoked at event invokeIdx. The result is at most endIdx. It can precede the
// grant's arrival at the client.
func forcedFrom(fs []force, token uint64, invokeIdx, endIdx int) int {
	for _, f := range fs {
		if (f.token == 0 || f.token == token) && f.to >= invokeIdx {
			endIdx = min(endIdx, max(f.from, invokeIdx))
		}
	}
	return endIdx
}
