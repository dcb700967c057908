package await

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestPeriodicTasksShareWakeups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second+time.Millisecond)
		defer cancel()
		var mu sync.Mutex
		runs, wakeups := 0, map[time.Time]bool{}
		task := func() {
			mu.Lock()
			runs++
			wakeups[time.Now()] = true
			mu.Unlock()
			time.Sleep(3 * time.Millisecond)
		}
		var tasks sync.WaitGroup
		for _, interval := range []time.Duration{100 * time.Millisecond, 500 * time.Millisecond, time.Second} {
			time.Sleep(7 * time.Millisecond)
			tasks.Go(func() { Every(ctx, interval, task) })
			time.Sleep(7 * time.Millisecond)
			tasks.Go(func() {
				for Receive(ctx, Next(interval)) {
					task()
				}
			})
		}
		tasks.Wait()
		if runs != 2*(100+20+10) || len(wakeups) != 100 {
			t.Errorf("got %d runs in %d wakeups, want 260 in 100", runs, len(wakeups))
		}
	})
}

func TestEveryMakesUpForOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5500*time.Millisecond)
		defer cancel()
		start := time.Now()
		var calls []int64
		Every(ctx, time.Second, func() {
			calls = append(calls, time.Since(start).Milliseconds())
			if len(calls) == 1 {
				time.Sleep(2500 * time.Millisecond)
			}
		})
		if want := []int64{1000, 3500, 4000, 5000}; !slices.Equal(calls, want) {
			t.Errorf("calls at %v ms, want %v", calls, want)
		}
	})
}
