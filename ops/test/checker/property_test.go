package checker

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/history"
)

var modelOptions = Options{FreeWithin: 500 * ms}

// TestCorrectHistories checks that random histories of a correct service produce no violations.
func TestCorrectHistories(t *testing.T) {
	var sum, st Stats
	o := modelOptions
	o.Stats = &st
	seeds := uint64(80)
	if testing.Short() {
		seeds = 30
	}
	for seed := range seeds {
		if v := Check(randomHistory(seed, 5_000*ms), o); len(v) > 0 {
			t.Fatalf("seed %d: false violation: %v", seed, v[0])
		}
		sum.Orphans += st.Orphans
		sum.Grants += st.Grants
		sum.Describes += st.Describes
		sum.Windows += st.Windows
	}
	t.Logf("%+v", sum)
	if sum.Orphans == 0 || sum.Describes == 0 || sum.Windows == 0 {
		t.Errorf("the histories do not exercise the checker enough: %+v", sum)
	}
}

func TestDeterministic(t *testing.T) {
	for seed := range uint64(20) {
		events := randomHistory(seed, 5_000*ms)
		mutations[int(seed)%len(mutations)].do(rand.New(rand.NewPCG(seed, 2)), events)
		if a, b := Check(events, modelOptions), Check(events, modelOptions); !reflect.DeepEqual(a, b) {
			t.Fatalf("seed %d: results differ:\n%v\n%v", seed, a, b)
		}
	}
}

// mutation corrupts a correct history. Its function returns nil if the history offers nothing to corrupt.
// atLeast is the required detection rate in percent, which can be below 100 because some mutated histories
// are still valid.
type mutation struct {
	name    string
	atLeast int
	do      func(*rand.Rand, []history.Event) []history.Event
}

var mutations = []mutation{
	{"tokens of two grants swapped", 75, swapTokens},
	{"token reused", 100, repeatToken},
	{"token below an earlier one", 100, lowerToken},
	{"release dropped", 85, dropRelease},
	{"beliefs overlap", 100, stretchBelief},
	{"describe is stale", 85, staleDescribe},
	{"describe misses a holder", 100, missHolder},
	{"describe shows a hold without an acquire", 100, inventHolder},
	{"released hold shows again", 95, showReleased},
	{"store accepts a smaller token", 100, flipWrite},
	{"overtaken in the queue", 95, overtake},
}

// TestMutations checks the detection rate of each mutation.
func TestMutations(t *testing.T) {
	want := 40
	if testing.Short() {
		want = 10
	}
	for i, m := range mutations {
		t.Run(m.name, func(t *testing.T) {
			caught, tried := 0, 0
			for seed := uint64(1000 * i); tried < want; seed++ {
				if seed > uint64(1000*i+20*want) {
					t.Fatalf("the mutation applied to only %d histories", tried)
				}
				events := m.do(rand.New(rand.NewPCG(seed, 3)), randomHistory(seed, 3_000*ms))
				if events == nil {
					continue
				}
				tried++
				proved := func(v Violation) bool { return v.Check != "undecided" }
				if slices.ContainsFunc(Check(events, modelOptions), proved) {
					caught++
				}
			}
			t.Logf("%d of %d caught", caught, tried)
			if caught*100 < tried*m.atLeast {
				t.Errorf("%d of %d caught, want %d%%", caught, tried, m.atLeast)
			}
		})
	}
}

// TestBuggyServices checks that liveness bugs in the model are detected for every seed, with no false
// positives.
func TestBuggyServices(t *testing.T) {
	for _, b := range []struct {
		name, check string
		set         func(*service)
	}{
		{"none", "", func(*service) {}},
		{"waiters are forgotten", "stuck", func(s *service) { s.stopsGranting = true }},
		{"holds are never released", "orphan", func(s *service) { s.stopsReleasing = true }},
	} {
		t.Run(b.name, func(t *testing.T) {
			for seed := range uint64(20) {
				s := newService(seed)
				s.orderly = true
				b.set(s)
				found := Check(s.run(5_000*ms), modelOptions)
				if len(found) > 0 != (b.check != "") {
					t.Fatalf("seed %d: %d violations: %v", seed, len(found), found)
				}
				if b.check != "" && !slices.ContainsFunc(found, func(v Violation) bool { return v.Check == b.check }) {
					t.Fatalf("seed %d: want %q: %v", seed, b.check, found)
				}
			}
		})
	}
}

// pickEvent returns the index of a random event that satisfies ok, or -1.
func pickEvent(r *rand.Rand, events []history.Event, ok func(i int, e *history.Event) bool) int {
	var list []int
	for i := range events {
		if ok(i, &events[i]) {
			list = append(list, i)
		}
	}
	if len(list) == 0 {
		return -1
	}
	return list[r.IntN(len(list))]
}

func granted(e *history.Event) bool {
	return e.Kind == history.Return && e.Op == history.Acquire && e.Outcome == history.OK
}

// replaceToken changes a hold's fencing token in all events of its client. Describe results keep the old token.
func replaceToken(events []history.Event, call, from, to uint64, name string) {
	for i := range events {
		e := &events[i]
		if e.Name == name && e.Token == from && (e.Call == call || e.Op == history.Release || e.Kind == history.Write) {
			e.Token = to
		}
	}
}

// pickOrderedGrants returns a random grant and the grant of the next successful acquire of that lock invoked
// after it, or -1, -1.
func pickOrderedGrants(r *rand.Rand, events []history.Event) (int, int) {
	i := pickEvent(r, events, func(_ int, e *history.Event) bool { return granted(e) })
	if i < 0 {
		return -1, -1
	}
	for j := i + 1; j < len(events); j++ {
		if e := &events[j]; e.Kind == history.Invoke && e.Op == history.Acquire && e.Name == events[i].Name {
			for k := j; k < len(events); k++ {
				if events[k].Call == e.Call && granted(&events[k]) {
					return i, k
				}
			}
		}
	}
	return -1, -1
}

func swapTokens(r *rand.Rand, events []history.Event) []history.Event {
	i := pickEvent(r, events, func(_ int, e *history.Event) bool { return granted(e) })
	if i < 0 {
		return nil
	}
	j := pickEvent(r, events, func(j int, e *history.Event) bool {
		return j > i && granted(e) && e.Name == events[i].Name && conflict(e.Mode, events[i].Mode)
	})
	if j < 0 {
		return nil
	}
	a, b := events[i], events[j]
	replaceToken(events, a.Call, a.Token, 1, a.Name)
	replaceToken(events, b.Call, b.Token, a.Token, a.Name)
	replaceToken(events, a.Call, 1, b.Token, a.Name)
	return events
}

func repeatToken(r *rand.Rand, events []history.Event) []history.Event {
	i, j := pickOrderedGrants(r, events)
	if i < 0 {
		return nil
	}
	replaceToken(events, events[j].Call, events[j].Token, events[i].Token, events[i].Name)
	return events
}

func lowerToken(r *rand.Rand, events []history.Event) []history.Event {
	i, j := pickOrderedGrants(r, events)
	if i < 0 {
		return nil
	}
	replaceToken(events, events[j].Call, events[j].Token, events[i].Token-1, events[i].Name)
	return events
}

func dropRelease(r *rand.Rand, events []history.Event) []history.Event {
	i := pickEvent(r, events, func(i int, e *history.Event) bool {
		return e.Kind == history.Invoke && e.Op == history.Release && e.Mode == history.Exclusive &&
			slices.ContainsFunc(events[i:], func(o history.Event) bool {
				return granted(&o) && o.Name == e.Name && o.Token > e.Token
			})
	})
	if i < 0 {
		return nil
	}
	rel := events[i]
	return slices.DeleteFunc(events, func(e history.Event) bool {
		return e.Op == history.Release && e.Call == rel.Call || e.Kind == history.BeliefEnds && e.Name == rel.Name &&
			e.Token == rel.Token
	})
}

func stretchBelief(r *rand.Rand, events []history.Event) []history.Event {
	next := -1
	i := pickEvent(r, events, func(i int, e *history.Event) bool {
		return e.Kind == history.BeliefEnds && e.Mode == history.Exclusive &&
			!slices.ContainsFunc(events, func(o history.Event) bool {
				return o.Kind == history.ClientDied && o.Client == e.Client
			}) &&
			slices.ContainsFunc(events[i:], func(o history.Event) bool {
				return o.Kind == history.BeliefBegins && o.Name == e.Name
			})
	})
	if i < 0 {
		return nil
	}
	e := events[i]
	for j := i + 1; j < len(events) && next < 0; j++ {
		if events[j].Kind == history.BeliefBegins && events[j].Name == e.Name {
			next = j
		}
	}
	// Make this client act as holder until just after the next holder has started.
	e.At = events[next].At + 1
	for next+1 < len(events) && events[next+1].At < e.At {
		next++
	}
	for k := range events {
		if k > next && events[k].At < e.At {
			return nil
		}
	}
	return slices.Delete(slices.Insert(slices.Clone(events), next+1, e), i, i+1)
}

func shown(e *history.Event) bool { return e.Kind == history.Return && e.Op == history.Describe }

func sameHolders(a, b *history.Event) bool {
	return reflect.DeepEqual(a.Holders, b.Holders)
}

func staleDescribe(r *rand.Rand, events []history.Event) []history.Event {
	old := -1
	i := pickEvent(r, events, func(i int, e *history.Event) bool {
		return shown(e) && len(e.Holders) > 0 && i > len(events)/4
	})
	if i < 0 {
		return nil
	}
	for j := range i {
		if e := &events[j]; shown(e) && e.Name == events[i].Name && e.At < events[i].At-200*ms &&
			!sameHolders(e, &events[i]) {
			old = j
		}
	}
	if old < 0 {
		return nil
	}
	events[i].Holders = events[old].Holders
	return events
}

func believed(events []history.Event, token uint64, from, to int) bool {
	find := func(k history.Kind) int {
		return slices.IndexFunc(events, func(o history.Event) bool { return o.Kind == k && o.Token == token })
	}
	b, e := find(history.BeliefBegins), find(history.BeliefEnds)
	return b >= 0 && b < from && (e < 0 || e > to)
}

func missHolder(r *rand.Rand, events []history.Event) []history.Event {
	i := pickEvent(r, events, func(i int, e *history.Event) bool {
		// Choose a hold whose client acted as holder throughout the Describe call.
		return shown(e) && len(e.Holders) > 0 &&
			believed(events, e.Holders[0].Token, slices.IndexFunc(events, func(o history.Event) bool {
				return o.Call == e.Call
			}), i)
	})
	if i < 0 {
		return nil
	}
	events[i].Holders = events[i].Holders[1:]
	return events
}

func inventHolder(r *rand.Rand, events []history.Event) []history.Event {
	i := pickEvent(r, events, func(_ int, e *history.Event) bool { return shown(e) && len(e.Holders) == 0 })
	if i < 0 {
		return nil
	}
	events[i].Holders = []history.Holder{{Session: "stranger", Token: 1 << 40, Mode: history.Exclusive}}
	return events
}

func showReleased(r *rand.Rand, events []history.Event) []history.Event {
	var rel history.Event
	i := pickEvent(r, events, func(i int, e *history.Event) bool { return shown(e) && i > len(events)/2 })
	if i < 0 {
		return nil
	}
	for j := range i {
		if e := &events[j]; e.Kind == history.Return && e.Op == history.Release && e.Name == events[i].Name &&
			e.At < events[i].At-200*ms {
			rel = *e
		}
	}
	if rel.Token == 0 {
		return nil
	}
	events[i].Holders = append([]history.Holder{{Session: rel.Session, Token: rel.Token, Mode: rel.Mode,
		Permits: rel.Permits}}, events[i].Holders...)
	return events
}

func flipWrite(r *rand.Rand, events []history.Event) []history.Event {
	i := pickEvent(r, events, func(_ int, e *history.Event) bool { return e.Kind == history.Write })
	if i < 0 {
		return nil
	}
	events[i].Accepted = !events[i].Accepted
	return events
}

// overtake swaps the fencing tokens of a waiter and of an acquire invoked after the waiter was queued.
func overtake(r *rand.Rand, events []history.Event) []history.Event {
	var a, b history.Event
	i := pickEvent(r, events, func(_ int, e *history.Event) bool {
		return e.Kind == history.Waiting && slices.ContainsFunc(events, func(o history.Event) bool {
			return granted(&o) && o.Call == e.Call
		})
	})
	if i < 0 {
		return nil
	}
	later := map[uint64]bool{}
	for j := range events {
		e := &events[j]
		switch {
		case j > i && e.Kind == history.Invoke && e.Op == history.Acquire && e.Name == events[i].Name:
			later[e.Call] = true
		case granted(e) && e.Call == events[i].Call:
			a = *e
		case granted(e) && later[e.Call] && b.Token == 0:
			b = *e
		}
	}
	if b.Token == 0 {
		return nil
	}
	replaceToken(events, a.Call, a.Token, 1, a.Name)
	replaceToken(events, b.Call, b.Token, a.Token, a.Name)
	replaceToken(events, a.Call, 1, b.Token, a.Name)
	return events
}
