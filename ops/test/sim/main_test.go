package sim

import (
	"os"
	"runtime/debug"
	"testing"
	"testing/cryptotest"

	"github.com/mortise-lock/mortise/ops/test/sample"
)

// TestMain makes garbage collection less frequent, because runs allocate heavily but have a live heap of a
// few megabytes.
func TestMain(m *testing.M) {
	debug.SetGCPercent(800)
	sample.Select()
	os.Exit(m.Run())
}

// scenario starts a world without random faults. It also seeds crypto/rand, from which Raft draws election
// timeouts. A violation fails the test even if it never calls end: the world stops at a violation, so a later check
// that nothing was lost would pass.
func scenario(t *testing.T, c Config) *World {
	t.Helper()
	cryptotest.SetGlobalRandom(t, c.Seed)
	if testing.Verbose() && *traceFlag {
		c.Trace = func(s string) { t.Log(s) }
	}
	w := New(c)
	t.Cleanup(func() {
		if len(w.problems) > 0 && !t.Failed() {
			t.Error(w.problems[0])
		}
	})
	w.Start()
	return w
}

// mustReach runs the world until a precondition of the test holds, and fails the test if that takes longer than d.
func mustReach(t *testing.T, w *World, d Time, ok func() bool) {
	t.Helper()
	if !w.Until(d, ok) {
		t.Fatalf("the condition did not hold within %v; violations: %v", d, w.problems)
	}
}

// end runs the end-of-run checks and fails the test on any violation.
func end(t *testing.T, w *World) {
	t.Helper()
	if err := w.End(); err != nil {
		t.Fatal(err)
	}
}
