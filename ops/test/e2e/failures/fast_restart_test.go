//go:build system

package failures

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRoutineWorkKeepsFastLocks restarts the leading node gracefully, and then transfers the leaders as an admin does.
// The holder must keep all its fast locks, and a rival must get none.
func TestRoutineWorkKeepsFastLocks(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	holder := e2e.Open(t, "holder", 10*time.Second, c.Endpoints()...)
	rival := e2e.Open(t, "rival", 10*time.Second, c.Endpoints()...)
	name := func(i int) string { return fmt.Sprint("cache/", i) }
	held := make([]*mortise.Grant, 60)
	for i := range held {
		held[i] = e2e.Must(holder.TryLock(t.Context(), name(i), e2e.FastTier))(t)
	}
	expectKept := func(after string) {
		t.Helper()
		taken := 0
		for i := range held {
			if _, err := rival.TryLock(t.Context(), name(i), e2e.FastTier); err == nil {
				taken++
			} else if !errors.Is(err, mortise.ErrHeld) {
				t.Errorf("the rival's try of %s after %s: %v", name(i), after, err)
			}
		}
		if taken > 0 {
			t.Fatalf("the rival took %d of %d locks after %s", taken, len(held), after)
		}
	}

	s, _ := c.Busiest()
	c.Signal(syscall.SIGTERM, s)
	c.WaitExited(s)
	expectKept("the stop")
	c.Restart(s)
	c.WaitCaughtUp(30 * time.Second)
	c.SpreadLeaders()
	expectKept("the transfers")
	e2e.ReleaseAll(t, held)
}
