//go:build system

package conformance

import (
	"testing"
	"time"
)

// TestForcedReleaseIsNoticed is not a scenario of TestContract, whose concurrent trials could exceed its bound.
func TestForcedReleaseIsNoticed(t *testing.T) {
	install(t)
	bed := startTestbed(t, strictStore)
	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			driver := startContractDriver(t, l, contractDrivers[l.name])
			// One regular renewal could fall within the bound by chance. Each trial has a new client, because a client
			// paces its early renewals.
			for range 3 {
				if err := bed.try(t, driver, noticesForcedRelease); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

func noticesForcedRelease(t *trial) {
	const bound = 2 * time.Second
	grant, _ := t.open(request{TTL: 30 * second}).hold(request{Op: opLock})
	stop, start := grant.do(opAwaitStop), time.Now()
	t.forceRelease(t.name)
	stop.succeeds()
	took := time.Since(start)
	t.require(took <= bound, "the client noticed the forced release after %v, want at most %v", took, bound)
	grant.do(opCheck).returns(errLost)
}
