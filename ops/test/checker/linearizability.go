package checker

import (
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/anishathalye/porcupine"
	"github.com/mortise-lock/mortise/ops/test/history"
)

// The linearizability search splits a lock's history into windows of consecutive holds and Describe calls.
// Once a window has targetWindowItems, it ends at the next point with no hold or call in progress. It also
// ends when it reaches maxWindowHolds or maxWindowDescribes. Holds that span a split belong to both windows,
// so splitting causes no false violations.
const (
	targetWindowItems  = 24
	maxWindowHolds     = 64 // the width of the bit set state.held
	maxWindowDescribes = 48
)

// item is a hold, from its grant to its end, or a Describe call.
type item struct {
	from, to int
	hold     int // index of the hold, or none for a Describe call
	seen     int // index of the Describe call, or none for a hold
}

// checkLinearizable searches for a valid order of a lock's grants, hold ends and Describe calls. Without
// Describe calls or semaphores, the bounds of checkHolds are sufficient.
func (x *index) checkLinearizable(l *lock, holds []hold, seen []observation) {
	counted := false
	for i := range holds {
		counted = counted || holds[i].mode == history.Counted
	}
	if len(seen) == 0 && !counted {
		return
	}
	items := make([]item, 0, len(holds)+len(seen))
	for i := range holds {
		items = append(items, item{holds[i].grantLo, holds[i].endHi, i, none})
	}
	for i := range seen {
		items = append(items, item{seen[i].invoke, seen[i].ret, none, i})
	}
	sortBy(items, func(i item) int { return i.from })
	var w window
	for _, it := range items {
		quiet := it.from > w.to
		if len(w.holds)+len(w.seen) > 0 && (quiet && len(w.holds)+len(w.seen) >= targetWindowItems ||
			len(w.holds) == maxWindowHolds || len(w.seen) == maxWindowDescribes) {
			if !x.searchWindow(l, holds, seen, &w) {
				return
			}
			w.cut(it.from, holds)
			if len(w.holds) == maxWindowHolds {
				// Too many concurrent holds: leave the older half out of the search.
				w.holds = w.holds[maxWindowHolds/2:]
			}
		}
		w.add(it)
	}
	x.searchWindow(l, holds, seen, &w)
}

// window is a run of consecutive holds and Describe calls that is checked in one linearizability search.
type window struct {
	to    int
	holds []int
	seen  []int
}

func (w *window) add(it item) {
	w.to = max(w.to, it.to)
	if it.hold != none {
		w.holds = append(w.holds, it.hold)
	} else {
		w.seen = append(w.seen, it.seen)
	}
}

// cut resets w for the next search, which starts at the given event index. It keeps the holds that may not
// have ended by then.
func (w *window) cut(from int, holds []hold) {
	w.holds = slices.DeleteFunc(w.holds, func(i int) bool { return holds[i].endHi < from })
	w.seen, w.to = nil, from
	for _, i := range w.holds {
		w.to = max(w.to, holds[i].endHi)
	}
}

// state is the state of the sequential lock model: a bit set of the current holds, the number of grants
// so far, and a bit set of the Describe calls so far. All consider only the [window] being searched.
type state struct {
	held      uint64
	granted   int
	described uint64
}

// step is an operation of the search.
type step struct {
	kind  stepKind
	hold  int    // position among the searched holds, in fencing token order
	shows uint64 // for a Describe call: bit set of the holds it returned
	// describes is a bit set of Describe calls: the step itself, or those that must precede it. For the end of a hold,
	// they are those that show the hold, and for its grant those that returned before its end without showing it.
	// Requiring them spares the search many orders that would fail much later.
	describes uint64
}

type stepKind uint8

const (
	stepGrant stepKind = iota
	stepEnd
	stepDescribe
)

// searchWindow runs the porcupine linearizability checker on the part w of a lock's history. If that part is
// not linearizable, or the search does not finish, searchWindow reports a violation and returns false.
func (x *index) searchWindow(l *lock, holds []hold, seen []observation, w *window) bool {
	if len(w.seen) == 0 && len(w.holds) < 2 {
		return true
	}
	// Sorting the hold indexes gives fencing token order, which is the order of the grants.
	ranked := slices.Sorted(slices.Values(w.holds))
	rank := make(map[int]int, len(ranked))
	for r, i := range ranked {
		rank[i] = r
	}
	end := int64(len(x.ev)) + 1
	ops := make([]porcupine.Operation, 0, 2*len(ranked)+len(w.seen))
	source := make([]int, 0, cap(ops)) // per operation: the hold's index, or -1 minus the observation's index
	for r, i := range ranked {
		h := &holds[i]
		grant := step{kind: stepGrant, hold: r}
		for n, s := range w.seen {
			if seen[s].ret < h.endLo && !slices.Contains(seen[s].shows, i) {
				grant.describes |= 1 << n
			}
		}
		ops = append(ops, porcupine.Operation{Input: grant, Call: int64(h.grantLo), Return: int64(h.grantHi)})
		source = append(source, i)
		if h.endLo < len(x.ev) {
			ret := int64(h.endHi)
			if h.endHi >= len(x.ev) {
				ret = end
			}
			st := step{kind: stepEnd, hold: r}
			for n, s := range w.seen {
				if slices.Contains(seen[s].shows, i) {
					st.describes |= 1 << n
				}
			}
			ops = append(ops, porcupine.Operation{Input: st, Call: int64(h.endLo), Return: ret})
			source = append(source, i)
		}
	}
	for n, s := range w.seen {
		st := step{kind: stepDescribe, describes: 1 << n}
		for _, i := range seen[s].shows {
			if r, ok := rank[i]; ok {
				st.shows |= 1 << r
			}
		}
		ops = append(ops, porcupine.Operation{Input: st, Call: int64(seen[s].invoke), Return: int64(seen[s].ret)})
		source = append(source, -1-s)
	}
	steps := 0
	m := x.model(holds, ranked, &steps)
	x.opts.Stats.Windows++
	ok := porcupine.CheckOperations(m, ops)
	x.opts.Stats.Steps += steps
	if steps > x.opts.MaxSteps {
		from := int(ops[0].Call)
		x.report("P3", "undecided", from, []int{from},
			"lock %q: the linearizability search of %d holds and %d describes near %s did not finish in %d steps",
			l.name, len(w.holds), len(w.seen), x.at(from), x.opts.MaxSteps)
		return false
	}
	if ok {
		return true
	}
	x.reportNotLinearizable(l, holds, seen, ops, source, m, &steps)
	return false
}

// model returns the sequential specification of a lock. After MaxSteps it accepts every step, which ends the
// search.
func (x *index) model(holds []hold, ranked []int, steps *int) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return state{} },
		Step: func(s, in, _ any) (bool, any) {
			st, op := s.(state), in.(step)
			*steps++
			if *steps > x.opts.MaxSteps {
				return true, state{granted: -*steps} // a unique state, so that porcupine does not backtrack
			}
			bit := uint64(1) << op.hold
			switch op.kind {
			case stepGrant:
				if st.granted != op.hold || op.describes&^st.described != 0 ||
					!compatible(holds, ranked, st.held, op.hold) {
					return false, st
				}
				return true, state{st.held | bit, st.granted + 1, st.described}
			case stepEnd:
				return st.held&bit != 0 && op.describes&^st.described == 0,
					state{st.held &^ bit, st.granted, st.described}
			}
			return st.held == op.shows, state{st.held, st.granted, st.described | op.describes}
		},
		Hash: func(s any) uint64 {
			st := s.(state)
			return (st.held ^ uint64(st.granted)<<57) * 0x9e3779b97f4a7c15
		},
	}
}

// compatible reports whether the hold ranked[r] can be granted alongside the current holds. Bit i of the
// given bit set stands for ranked[i].
func compatible(holds []hold, ranked []int, held uint64, r int) bool {
	h := &holds[ranked[r]]
	permits := uint64(h.permits)
	for ; held != 0; held &= held - 1 {
		o := &holds[ranked[bits.TrailingZeros64(held)]]
		if conflict(o.mode, h.mode) {
			return false
		}
		permits += uint64(o.permits)
	}
	return h.mode != history.Counted || h.limit == 0 || permits <= uint64(h.limit)
}

// reportNotLinearizable reports the earliest operation that is in none of the longest partial linearizations.
func (x *index) reportNotLinearizable(
	l *lock, holds []hold, seen []observation, ops []porcupine.Operation, source []int, m porcupine.Model, steps *int,
) {
	*steps = 0
	for i := range ops { // let the partial linearizations extend as far as possible
		st := ops[i].Input.(step)
		ops[i].Input = step{kind: st.kind, hold: st.hold, shows: st.shows}
	}
	_, info := porcupine.CheckOperationsVerbose(m, ops, 0)
	in := make([]bool, len(ops))
	best := 0
	for _, p := range info.PartialLinearizations() {
		for _, ids := range p {
			best = max(best, len(ids))
		}
		for _, ids := range p {
			if len(ids) == best {
				for _, id := range ids {
					in[id] = true
				}
			}
		}
	}
	culprit := none
	for i, op := range ops {
		if !in[i] && (culprit == none || op.Return < ops[culprit].Return) {
			culprit = i
		}
	}
	if culprit == none {
		culprit = len(ops) - 1
	}
	var around []string
	events := []int{int(ops[culprit].Call), int(ops[culprit].Return)}
	for i, op := range ops {
		st := op.Input.(step)
		if i == culprit || st.kind == stepDescribe || op.Call > ops[culprit].Return ||
			op.Return < ops[culprit].Call && len(around) > 0 {
			continue
		}
		if h := &holds[source[i]]; st.kind == stepGrant && len(around) < 6 {
			around = append(around, h.summary(x))
			events = append(events, h.grantLo, h.grantHi)
		}
	}
	subject, promise := "", "P3"
	if source[culprit] < 0 {
		subject = x.explain(seen[-1-source[culprit]].ret)
	} else {
		subject = holds[source[culprit]].summary(x)
		promise = "P1"
	}
	x.report(promise, "order", int(min(ops[culprit].Return, int64(len(x.ev)-1))), events,
		"lock %q: not linearizable: %s; other holds: %s", l.name, subject, strings.Join(around, "; "))
}

func (h *hold) summary(x *index) string {
	s := h.actor() + " had token " + strconv.FormatUint(h.token, 10) + " (" + formatMode(h.mode, h.permits, h.limit) +
		"), granted between " + x.at(h.grantLo) + " and " + x.at(h.grantHi)
	if h.endLo >= len(x.ev) {
		return s + ", held to the end"
	}
	return s + ", ended between " + x.at(h.endLo) + " and " + x.at(h.endHi)
}
