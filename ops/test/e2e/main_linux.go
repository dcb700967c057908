package e2e

import (
	"context"
	"flag"
	"os"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// Long is the flag -long.
var Long = flag.Bool("long", false, "run the long forms: more rounds, more sessions, longer load, latency limits")

// ShortTTL is for leases that a test waits out, but that must not expire earlier. Renewed every third of it, they
// survive a stall of 4 s.
const ShortTTL = 6 * time.Second

// Repository is the root of the source tree, relative to the directory of a test package.
const Repository = "../../../.."

// Main runs the tests of a package. In a process that StartHelper started, it runs the client instead.
func Main(m *testing.M) {
	if spec := os.Getenv(helperEnv); spec != "" {
		os.Exit(runHelper(spec))
	}
	defer Shared.stop()
	cluster.Main(m)
}

// ParallelUnlessLong marks a mostly idle test as parallel. With -long, tests run alone so that their
// measurements are valid.
func ParallelUnlessLong(t *testing.T) {
	if !*Long {
		t.Parallel()
	}
}

// Pick returns its first argument by default, and its second under -long.
func Pick[T any](short, longForm T) T {
	if *Long {
		return longForm
	}
	return short
}

// Pause waits until d has passed or ctx is done.
func Pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// Within returns a context that ends after d, or with the test.
func Within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}
