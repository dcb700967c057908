package admit

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func newQueue(limit int) *Queue[string] {
	q := NewQueue[string]()
	q.Limit.reduction = MaxLimit - limit
	return q
}

// fill admits requests of an account until it has no room, and returns their number.
func fill(q *Queue[string], account string) (n int) {
	for q.TryAdmit(account) {
		n++
	}
	return n
}

// serve admits every waiter and ends its request at once. It returns the items in that order.
func serve(q *Queue[string]) string {
	var items strings.Builder
	for w := q.Next(); w != nil; w = q.Next() {
		q.Admit(w)
		q.Done(w.lane.account)
		items.WriteString(w.Item)
	}
	return items.String()
}

func TestNoAccountFillsTheLimit(t *testing.T) {
	q := newQueue(100)
	if first, second := fill(q, "a"), fill(q, "b"); first != 80 || second == 0 || !q.TryAdmit("c") {
		t.Errorf("two accounts have %d and %d in flight, want 80 and room for the others", first, second)
	}
}

func TestManyAccountsKeepTheLimit(t *testing.T) {
	q := newQueue(BaseLimit)
	for i := range 1000 {
		q.TryAdmit(strconv.Itoa(i))
	}
	if q.InFlight() != BaseLimit {
		t.Errorf("%d requests are in flight, want %d", q.InFlight(), BaseLimit)
	}
}

func TestShrunkLimitLeavesRoomForOtherAccounts(t *testing.T) {
	q := newQueue(MaxLimit)
	fill(q, "slow")
	q.Limit.reduction = MaxLimit - 64
	if slow, other := fill(q, "slow"), fill(q, "other"); slow != 0 || other != 16 {
		t.Errorf("the slow account added %d requests and the other %d, want 0 and 16", slow, other)
	}
}

func TestArrivalOvertakesNoWaiter(t *testing.T) {
	q := newQueue(100)
	w := q.Push("", "a", New, 1)
	if q.TryAdmit("a") {
		t.Error("a request has overtaken a waiter")
	}
	q.Remove(w)
	if q.Next() != nil || !q.TryAdmit("a") {
		t.Error("a removed waiter remains")
	}
}

func TestOrder(t *testing.T) {
	type waiter struct {
		item, account string
		class         Class
		seq           uint64
	}
	repeat := func(n int, w waiter) []waiter { return slices.Repeat([]waiter{w}, n) }
	for name, tc := range map[string]struct {
		waiters []waiter
		want    string
	}{
		"age": {[]waiter{{"3", "a", New, 3}, {"1", "a", New, 1}, {"2", "a", New, 2}}, "123"},
		"new work has every fourth turn": {
			append(repeat(4, waiter{"n", "a", New, 1}), repeat(7, waiter{"s", "a", Started, 2})...), "sssnsssnsnn"},
		"equal accounts take turns": {
			append(repeat(3, waiter{"a", "a", New, 1}), repeat(2, waiter{"b", "b", New, 2})...), "ababa"},
		"fewest in flight": {
			append(repeat(2, waiter{"x", "busy", New, 1}), repeat(2, waiter{"a", "a", New, 2})...), "aaxx"},
	} {
		q := newQueue(100)
		q.TryAdmit("busy")
		for _, w := range tc.waiters {
			q.Push(w.item, w.account, w.class, w.seq)
		}
		if got := serve(q); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

// After any history, Next finds a waiter if one has room, and an empty Queue keeps no state.
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(50) {
		rng, q := rand.New(rand.NewPCG(seed, 0)), newQueue(minBase)
		var waiters []*Waiter[string]
		var inFlight []string
		for seq := range uint64(500) {
			switch account, op := strconv.Itoa(rng.IntN(5)), rng.IntN(8); {
			case op < 4 && q.TryAdmit(account):
				inFlight = append(inFlight, account)
			case op < 4:
				waiters = append(waiters, q.Push(account, account, Class(rng.IntN(int(classes))), seq))
			case op == 4 && len(waiters) > 0:
				i := rng.IntN(len(waiters))
				q.Remove(waiters[i])
				waiters = slices.Delete(waiters, i, i+1)
			case op == 5:
				q.Limit.reduction = MaxLimit - minBase - rng.IntN(16)
			case len(inFlight) > 0:
				q.Done(inFlight[0])
				inFlight = inFlight[1:]
			}
			for w := q.Next(); w != nil; w = q.Next() {
				q.Admit(w)
				inFlight = append(inFlight, w.Item)
				waiters = slices.DeleteFunc(waiters, func(v *Waiter[string]) bool { return v == w })
			}
			hasRoom := func(w *Waiter[string]) bool { return q.hasRoom(q.accounts[w.Item]) }
			if q.InFlight() != len(inFlight) || q.Waiting() != len(waiters) || slices.ContainsFunc(waiters, hasRoom) {
				t.Fatalf("seed %d: got %+v, want %d in flight, %d without room", seed, q, len(inFlight), len(waiters))
			}
		}
		for _, account := range inFlight {
			q.Done(account)
		}
		serve(q)
		if q.Waiting()+q.InFlight()+len(q.lanes)+len(q.accounts) != 0 {
			t.Errorf("seed %d: %+v remains", seed, q)
		}
	}
}
