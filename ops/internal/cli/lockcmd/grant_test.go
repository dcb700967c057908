package lockcmd

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// A command gets its grace period after a forced release, but none after its lease has run out.
func TestDeadlineAfterLoss(t *testing.T) {
	for _, forced := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			server := mortisetest.NewServer(t)
			g, err := server.Client("a").Lock(t.Context(), "x")
			if err != nil {
				t.Fatal(err)
			}
			held := &sdkGrant{Grant: g}
			held.Deadline()
			if forced {
				server.ForceRelease("x")
			} else {
				server.Expire("a")
			}
			<-held.Lost()
			if left := time.Until(held.Deadline()); (left > 0) != forced {
				t.Errorf("%v remain after %v", left, held.Err())
			}
		})
	}
}
