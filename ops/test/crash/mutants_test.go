//go:build mutants

package crash

import (
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
)

// TestEarlyAckIsFound checks that the verifier detects followers that acknowledge entries before syncing
// them.
func TestEarlyAckIsFound(t *testing.T) {
	early := worker.Mutants["answer before sync"]
	*early = true
	// Registered before start, so that it runs after the nodes have stopped.
	t.Cleanup(func() { *early = false })
	c := start(t, nil)
	s := crash(t, c, 300)
	if len(s.found) == 0 {
		t.Fatalf("the mutant was not detected in %d crashes", s.crashes)
	}
	t.Logf("found: %s", s.found[0])
}
