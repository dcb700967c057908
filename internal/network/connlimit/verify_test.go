package connlimit

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A flood of forged credentials gets a quarter of the CPU time, and delays another caller by only a few verifications.
func TestVerifyDuringFlood(t *testing.T) {
	const cost, duration = 10 * time.Millisecond, 10 * time.Second
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	oneAddress, manyAddresses := func(int) string { return "a" }, func(i int) string { return fmt.Sprint(i) }
	for name, tc := range map[string]struct {
		floodAddress                  func(int) string
		floodIdentity, honestIdentity string
	}{
		"new connection beside strangers":        {oneAddress, "", ""},
		"identified connection beside strangers": {manyAddresses, "", "honest"},
		"new connection beside a tenant":         {manyAddresses, "hostile", ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limiter := New(Config{})
				ctx, cancel := context.WithCancel(t.Context())
				from := func(address, identity string) context.Context {
					c := &conn{limiter: limiter, address: address}
					if identity != "" {
						c.identity.Store(&identity)
					}
					return context.WithValue(ctx, requestKey{}, httpRequest{c})
				}
				var forged, busy atomic.Int64
				forge := func() error {
					time.Sleep(cost)
					forged.Add(1)
					return errors.New("forged")
				}
				for i := range 1000 {
					go func() {
						time.Sleep(time.Duration(i) * time.Millisecond)
						for ctx.Err() == nil {
							start := time.Now()
							if errors.Is(Verify(from(tc.floodAddress(i), tc.floodIdentity), forge), ErrBusy) {
								busy.Add(1)
							}
							if waited := time.Since(start); waited > maxWait+cost {
								t.Errorf("a request waited for %v", waited)
							}
						}
					}()
				}
				time.Sleep(duration)
				if busy.Load() == 0 {
					t.Error("no request was rejected")
				}
				if used := time.Duration(forged.Load()) * cost; used > duration/4+cost {
					t.Errorf("the flood used %v of %v", used, duration)
				}

				start := time.Now()
				err := Verify(from("b", tc.honestIdentity), func() error { return nil })
				if waited := time.Since(start); err != nil || waited > 10*cost {
					t.Errorf("the honest caller got %v after %v", err, waited)
				}

				start = time.Now()
				err = Verify(SkipTurns(from(tc.floodAddress(0), tc.floodIdentity)), func() error { return nil })
				if waited := time.Since(start); err != nil || waited > 0 {
					t.Errorf("a repeated verification on a flooded connection got %v after %v", err, waited)
				}

				start = time.Now()
				err = Verify(WithStreamTurns(from(tc.floodAddress(0), tc.floodIdentity), tc.floodIdentity),
					func() error { return nil })
				if waited := time.Since(start); err != nil || waited > 0 {
					t.Errorf("the next credential of a stream on a flooded connection got %v after %v", err, waited)
				}

				cancel()
				time.Sleep(time.Second)
				synctest.Wait()
				if n := len(limiter.cfg.Gate.verifications.byKey); n > 0 {
					t.Errorf("%d turns remain after all requests have ended", n)
				}
			})
		})
	}
}
