package checker

import (
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// force is a forced release, a release by token or a revocation. It may take effect at any point between two events.
type force struct {
	from, to int    // event indexes; to is len(events) if the outcome is unknown
	name     string // the affected lock, or "" for all locks
	token    uint64 // fencing token of the affected hold, or 0 for all holds
}

// indexForces attaches each force to its session or, if it applies to all sessions, to its lock.
func (x *index) indexForces(invoked []int, returns map[uint64]int) {
	for _, i := range invoked {
		e := &x.ev[i]
		f := force{from: i, to: len(x.ev), name: e.Name, token: e.Token}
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
		switch {
		case x.opts.ForcesMarked && e.Kind != history.Forced:
		case e.Session != "" && e.Op != history.ForceRelease:
			s := x.session(e.Session)
			s.forced = append(s.forced, f)
		case e.Name != "":
			l := x.lock(e.Name)
			l.forced = append(l.forced, f)
		}
	}
}

// forcedFrom returns the earliest event at which one of fs may have ended the hold with the given lock name and fencing
// token, whose acquire was invoked at event invokeIdx. The result is at most endIdx. It can precede the
// grant's arrival at the client.
func forcedFrom(fs []force, name string, token uint64, invokeIdx, endIdx int) int {
	for _, f := range fs {
		if (f.name == "" || f.name == name) && (f.token == 0 || f.token == token) && f.to >= invokeIdx {
			endIdx = min(endIdx, max(f.from, invokeIdx))
		}
	}
	return endIdx
}

// checkNotices reports a client that acts as holder for more than a TTL after its hold has certainly ended. A force
// excuses only the lease that the client already had: no later renewal may extend it. The client's clock may be 1%
// slow.
func (x *index) checkNotices(l *lock, holds []hold) {
	if x.opts.ForgivePaused {
		return
	}
	for i := range holds {
		h := &holds[i]
		if h.acq == nil || h.acq.belief == nil || x.ttl(h.session) == 0 {
			continue
		}
		ttl, holdEnd, beliefEnd := x.ttl(h.session), h.endHi, h.acq.belief.end
		if beliefEnd == none {
			beliefEnd = len(x.ev) - 1
		}
		afterLease := func(event int) bool {
			return holdEnd < len(x.ev) && x.ev[event].At > x.ev[holdEnd].At+ttl/99*100
		}
		for _, r := range l.revivals {
			if x.ev[r].Token == h.token && !afterLease(r) {
				holdEnd = x.endAfterRevival(l, h, r)
			}
		}
		if afterLease(beliefEnd) {
			x.report("P7", "notice", beliefEnd, []int{holdEnd, beliefEnd},
				"lock %q: lease extended after the end of the hold: %s acts as holder with token %d until %s, more "+
					"than its TTL of %v after the hold had ended (%s)",
				l.name, h.actor(), h.token, x.at(beliefEnd), when(ttl), x.explain(holdEnd))
			return
		}
	}
}

// endAfterRevival returns the first event which proves that a revived hold has ended again, or len(events). The
// recovered shard has no record of the first end, so it renews the hold for a client whose lease still runs.
func (x *index) endAfterRevival(l *lock, h *hold, revival int) int {
	end := len(x.ev)
	for _, a := range l.granted {
		if a.token >= x.ev[revival].NextToken && conflict(a.mode, h.mode) {
			end = min(end, a.ret)
		}
	}
	isHold := func(shown history.Holder) bool { return shown.Token == h.token }
	for _, d := range l.describes {
		if d.invoke > revival && !slices.ContainsFunc(x.ev[d.ret].Holders, isHold) {
			end = min(end, d.ret)
		}
	}
	return end
}
