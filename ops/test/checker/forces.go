package checker

import "github.com/mortise-lock/mortise/ops/test/history"

// force is what an operator takes away: holds of a lock, or a session. It may
// act at any moment from one event to another. Positions are indexes of events.
type force struct {
	from, to int    // to is len(events) if no answer bounds it
	token    uint64 // the one hold that it is about; 0: all
}

// forces notes everything that operators asked to be taken away.
func (x *index) forces(asked []int, answers map[uint64]int) {
	for _, i := range asked {
		e := &x.ev[i]
		f := force{from: i, to: len(x.ev), token: e.Token}
		if e.Kind == history.Forced {
			f.to = i
		} else if r, ok := answers[e.Call]; ok && x.ev[r].Outcome != history.OutcomeUnknown {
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

// forcedFrom is where forces may end a hold that was asked for at an event and
// would last to another; that other event if none does. Its client may come to
// believe in it later than that.
func forcedFrom(fs []force, token uint64, asked, end int) int {
	for _, f := range fs {
		if (f.token == 0 || f.token == token) && f.to >= asked {
			end = min(end, max(f.from, asked))
		}
	}
	return end
}
