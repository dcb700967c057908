package mortise

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

// A reader that waits for its own write lock is told so, and is not referred to another reader that has left.
func TestHeldErrorNamesOwnHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t, "g:1")
		other, own := b.client("other", nil, "g:1"), b.client("own", nil, "g:1")
		defer b.close(other, own)
		first, err := other.RLock(t.Context(), "x")
		must(t, first, err)
		second, err := own.RLock(t.Context(), "x")
		must(t, second, err)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			synctest.Wait()
			_ = first.Release(ctx)
			cancel()
		}()
		_, err = own.Lock(ctx, "x")
		if e, ok := errors.AsType[*HeldError](err); !ok || !e.SameClient || e.Holder.ClientName != "own" {
			t.Errorf("got %v, want the client's own hold", err)
		}
	})
}
