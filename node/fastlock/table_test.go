package fastlock

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"pgregory.net/rapid"
)

func newBudget(bytes int64) *Budget { return &Budget{Bytes: share.Pool[string]{Capacity: bytes}} }

// TestTableMatchesModel compares the table with a map from which nothing expires eagerly.
func TestTableMatchesModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type hold struct {
			token uint64
			until Time
		}
		budget := newBudget(1 << 20)
		table, model, now := NewTable(budget), map[string]hold{}, Time(0)
		for range 200 {
			now += Time(rapid.IntRange(0, 3).Draw(t, "elapsed"))
			name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"}).Draw(t, "name")
			token, ttl := rapid.Uint64Range(1, 2).Draw(t, "token"), Time(rapid.IntRange(1, 30).Draw(t, "ttl"))
			if model[name].until <= now {
				delete(model, name)
			}
			current, held := model[name]
			got, want := false, current.token == token
			switch verb := rapid.IntRange(0, 4).Draw(t, "verb"); verb {
			case 0, 1:
				if verb == 0 {
					got, want = table.Acquire(now, name, token, ttl, "c", "").Token == token, want || !held
				} else {
					got = table.Extend(now, name, token, ttl)
				}
				if want {
					model[name] = hold{token, max(current.until, now+ttl)}
				}
			case 2:
				got = table.Release(now, name, token)
				if want {
					delete(model, name)
				}
			case 3:
				table.Retain(100, func(other string) bool { return other != name })
				delete(model, name)
				got, want = table.Get(now, name) == nil, true
			case 4:
				table.Expire(now, 100)
				live := 0
				for _, h := range model {
					if h.until > now {
						live++
					}
				}
				got, want = budget.Locks == live, true
			}
			if got != want {
				t.Fatalf("got %v, want %v; model %v at %d", got, want, model, now)
			}
		}
		table.Clear()
		if budget.Bytes.Used() != 0 || budget.Locks != 0 {
			t.Fatalf("an empty table uses %+v", budget)
		}
	})
}

func TestBudgetIsShared(t *testing.T) {
	budget := newBudget(3 * overheadBytes)
	a, b := NewTable(budget), NewTable(budget)
	a.Acquire(0, "x", 1, time.Second, "c", "")
	b.Acquire(0, "y", 1, time.Minute, "c", "")
	if b.Acquire(0, "z", 1, time.Second, "c", "") != nil {
		t.Error("a lock was granted beyond the budget")
	}
	if b.Acquire(0, "y", 1, time.Minute, "c", "") == nil || !b.Extend(0, "y", 1, time.Minute) {
		t.Error("an exhausted budget prevents the renewal of a hold")
	}
	a.Expire(time.Second, 1)
	if b.Acquire(time.Second, "z", 1, time.Second, "c", "") == nil {
		t.Error("an expiry did not free its share of the budget")
	}
}

func TestRetainDoesNotScanLargeTable(t *testing.T) {
	budget := newBudget(1 << 20)
	table := NewTable(budget)
	for _, name := range []string{"a", "b", "c"} {
		table.Acquire(0, name, 1, time.Second, "", "")
	}
	table.Retain(2, func(string) bool { t.Error("a lock was visited"); return true })
	if table.Get(0, "a") != nil || budget.Locks != 0 || budget.Bytes.Used() != 0 {
		t.Errorf("locks remain: %+v", budget)
	}
}
