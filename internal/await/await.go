// Package await has the functions with which the goroutines of servers and tools wait for a time or an event. Every
// function that blocks returns when its context ends.
//
// Waking an idle process costs more than most periodic tasks do. All of a process's periodic tasks therefore count
// their intervals from one origin, so that they run in the same wakeup. A server's intervals should be multiples of
// Raft's tick of 100 ms, for which a node wakes in any case.
package await

import (
	"context"
	"math/rand/v2"
	"time"
)

// origin is random, because nodes whose Raft ticks coincide can split their votes.
var origin = time.Now().Add(-rand.N(time.Minute))

// Receive waits for ch. It returns false if ctx ends first.
func Receive[T any](ctx context.Context, ch <-chan T) bool {
	select {
	case <-ctx.Done():
		return false
	case <-ch:
		return true
	}
}

// Sleep waits for d, and reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration) bool {
	return (d <= 0 || Receive(ctx, time.After(d))) && ctx.Err() == nil
}

// Phase returns the time since the current interval of the given length began.
func Phase(interval time.Duration) time.Duration {
	elapsed := time.Since(origin)
	if elapsed < 0 { // the clock of testing/synctest, on which results must be reproducible
		elapsed = time.Duration(time.Now().UnixNano())
	}
	return elapsed % interval
}

// Next returns a channel that receives once, when the current interval ends.
func Next(interval time.Duration) <-chan time.Time { return time.After(interval - Phase(interval)) }

// Every calls f at the end of each interval, starting with the current one, until ctx ends. It skips the calls that
// fall due while f runs, except one.
func Every(ctx context.Context, interval time.Duration, f func()) {
	timer := time.NewTimer(interval - Phase(interval))
	defer timer.Stop()
	for Receive(ctx, timer.C) {
		timer.Reset(interval - Phase(interval))
		f()
	}
}

// Notify wakes the receiver of ch, which has a buffer of one, without blocking.
func Notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
