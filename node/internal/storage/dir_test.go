package storage

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// Log writes of a bootstrap that timed out may become durable late. They must not count towards its retry.
func TestSyncCounter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f syncCounter
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := f.wait(short, f.submit(3)); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		count, ended := f.submit(3), make(chan error, 1)
		go func() { ended <- f.wait(t.Context(), count) }()
		f.done(3)
		synctest.Wait()
		select {
		case <-ended:
			t.Fatal("the first attempt's writes completed the second attempt")
		default:
		}
		f.done(2)
		f.done(1)
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
	})
}
