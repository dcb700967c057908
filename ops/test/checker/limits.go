package checker

import (
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// limitValue is a value of one pattern's setting. It may be in force only between the events from and until.
type limitValue struct {
	from, until int
	limit       uint32
	absent      bool
}

// indexLimits derives the values of each pattern from the SetLimit calls, given their Invoke events in order and their
// Return events by call. A value ends with the first confirmation of a change that was invoked after it was stored.
func (x *index) indexLimits(invokes []int, returns map[uint64]int) {
	byPattern := map[string][]int{}
	for _, i := range invokes {
		byPattern[x.ev[i].Name] = append(byPattern[x.ev[i].Name], i)
	}
	x.limits = map[string][]limitValue{}
	for pattern, calls := range byPattern {
		// confirmed[k] is the first confirmation among calls[k:].
		confirmed := make([]int, len(calls)+1)
		confirmed[len(calls)] = len(x.ev)
		for k, i := range slices.Backward(calls) {
			confirmed[k] = confirmed[k+1]
			if ret, ok := returns[x.ev[i].Call]; ok && x.ev[ret].Outcome == history.OK {
				confirmed[k] = min(confirmed[k], ret)
			}
		}
		values := []limitValue{{from: none, until: confirmed[0], absent: true}}
		for _, i := range calls {
			v := limitValue{from: i, until: len(x.ev), limit: x.ev[i].Limit, absent: x.ev[i].Remove}
			if ret, ok := returns[x.ev[i].Call]; ok && x.ev[ret].Outcome == history.Rejected {
				continue
			} else if ok && x.ev[ret].Outcome != history.OutcomeUnknown {
				later, _ := slices.BinarySearch(calls, ret)
				v.until = confirmed[later]
			}
			values = append(values, v)
		}
		x.limits[pattern] = values
	}
}

// matchLimits gives a lock the settings whose patterns match its name, the most specific first.
func (x *index) matchLimits(l *lock) {
	if len(x.limits) == 0 {
		return
	}
	if values := x.limits[l.name]; values != nil && !strings.HasSuffix(l.name, "*") {
		l.settings = append(l.settings, values)
	}
	for n := len(l.name); n >= 0; n-- {
		if values := x.limits[l.name[:n]+"*"]; values != nil {
			l.settings = append(l.settings, values)
		}
	}
	if l.settings == nil {
		return
	}
	for _, a := range l.acquires {
		l.passedLimit = max(l.passedLimit, a.limit)
	}
	for _, b := range l.beliefs {
		if b.mode == history.Counted {
			b.limit = l.highestLimit(b.invoked, b.begin)
		}
	}
}

// highestLimit returns the highest limit that a lock with settings may have had between two events.
func (l *lock) highestLimit(from, to int) (limit uint32) {
	for _, values := range l.settings {
		mayBeAbsent := false
		for _, v := range values {
			switch {
			case v.from > to || v.until < from:
			case v.absent:
				mayBeAbsent = true
			default:
				limit = max(limit, v.limit)
			}
		}
		if !mayBeAbsent {
			return limit
		}
	}
	return max(limit, l.passedLimit)
}

// checkSettings gives each counted hold of a lock with settings the highest limit under which it may have been granted.
// It reports a hold that alone exceeds that limit, and then returns true.
func (x *index) checkSettings(l *lock, holds []hold) bool {
	for i := range holds {
		h := &holds[i]
		if l.settings == nil || h.mode != history.Counted {
			continue
		}
		h.limit = l.highestLimit(h.grantLo, h.grantHi)
		if h.permits > h.limit {
			x.report("P1", "held", h.grantHi, []int{h.grantLo, h.grantHi},
				"lock %q: limit exceeded: token %d of %s has %d permits, but the limit was at most %d from %v to %v",
				l.name, h.token, h.actor(), h.permits, h.limit, x.at(h.grantLo), x.at(h.grantHi))
			return true
		}
	}
	return false
}
