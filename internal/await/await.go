// Package await has the waits that the goroutines of servers and tools share. Each ends with its context.
package await

import (
	"context"
	"time"
)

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

// Every calls f after each interval until ctx ends. It skips the calls that fall due while f runs, except one.
func Every(ctx context.Context, interval time.Duration, f func()) {
	for ticks := time.Tick(interval); Receive(ctx, ticks); {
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
