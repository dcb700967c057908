package share

import (
	"slices"
	"testing"
	"time"
)

func TestQueueDividesWork(t *testing.T) {
	var q Queue[int] // an item is its work
	for range 1000 {
		q.Push("heavy", 100)
	}
	served := map[int]int{}
	serve := func(work *int) (int, bool) { served[*work]++; return *work, true }
	q.Serve(0, 10_000, serve) // being alone for a while is no debt
	for range 1000 {
		q.Push("light", 1)
	}
	clear(served)
	q.Serve(0, 1000, serve)
	if served[1] < 500 || served[100] < 4 || q.Len() != 1900-served[1]-served[100] {
		t.Errorf("served %v, with %d left; want about 500 units of each", served, q.Len())
	}
	q.DeleteFunc(func(work *int) bool { return *work == 100 })
	q.Serve(0, 1000, serve)
	if served[1] != 1000 || q.Len() != 0 || len(q.flows) != 0 {
		t.Errorf("served %v, and %d items of %d accounts remain", served, q.Len(), len(q.flows))
	}
}

func TestAccountRestsAfterLongItem(t *testing.T) {
	q := Queue[string]{LongWork: 100}
	var served []string
	step := func(now, wantNext time.Duration, want ...string) {
		t.Helper()
		served = nil
		q.Serve(now, 1000, func(item *string) (int, bool) {
			served = append(served, *item)
			return map[string]int{"long": 100, "short": 1}[*item], true
		})
		if next, _ := q.Next(now); next != wantNext || !slices.Equal(served, want) {
			t.Errorf("at %d: served %q, next at %d; want %q and %d", now, served, next, want, wantNext)
		}
	}
	q.Push("a", "long")
	step(10, 10, "long")
	q.Push("a", "short")
	q.Push("b", "short")
	step(40, 70, "short")
	step(69, 70)
	step(70, 70, "short")
	q.RestPerWork = 2
	q.Push("a", "long")
	step(100, 100, "long")
	step(101, 301)
	step(301, 301)
	if _, ok := q.Next(301); ok {
		t.Error("an empty queue asks to be served")
	}
}
