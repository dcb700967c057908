package mortise

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestStrictOnlyCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var served atomic.Pointer[lockv1.ListStrictOnlyResponse] // nil while the gateways are unreachable
		c := newStrictOnlyCache(func(ctx context.Context) (*lockv1.ListStrictOnlyResponse, error) {
			if r := served.Load(); r != nil {
				return r, nil
			}
			<-ctx.Done()
			return nil, unavailableError(ctx, nil)
		}, func() uint64 { return 0 })
		defer c.close()
		expect := func(when, name string, want error) {
			t.Helper()
			if err := c.check(t.Context(), name); !errors.Is(err, want) {
				t.Errorf("%s: check(%q) = %v, want %v", when, name, err, want)
			}
		}
		serve := func(r *lockv1.ListStrictOnlyResponse) {
			served.Store(r)
			<-time.After(2 * strictOnlyRefresh)
			synctest.Wait()
		}
		expect("before the first fetch", "cache/1", ErrUnavailable)

		serve(&lockv1.ListStrictOnlyResponse{Version: 5, Patterns: []string{"ledger/*"}})
		expect("after a fetch", "cache/1", nil)
		expect("after a fetch", "ledger/1", ErrStrictOnly)

		serve(&lockv1.ListStrictOnlyResponse{Version: 4})
		expect("after a stale response", "ledger/1", ErrStrictOnly)

		serve(nil)
		expect("during an outage", "cache/1", nil)
		expect("during an outage", "ledger/1", ErrStrictOnly)

		serve(&lockv1.ListStrictOnlyResponse{Version: 6})
		expect("after a removal", "ledger/1", nil)

		serve(&lockv1.ListStrictOnlyResponse{Version: 7, Prefixes: []string{"cache/", "jobs/"}})
		expect("under an access policy", "jobs/1", nil)
		expect("under an access policy", "ledger/1", ErrDenied)
	})
}
