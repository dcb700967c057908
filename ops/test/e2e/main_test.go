package e2e

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

var long = flag.Bool("long", false, "run the long forms: more rounds, more sessions, longer load, latency limits")

// shortTTL is for leases that a test waits out, but that must not expire earlier. Renewed every third of it, they
// survive a stall of 4 s.
const shortTTL = 6 * time.Second

// repository is the root of the source tree, relative to this package.
const repository = "../../.."

func TestMain(m *testing.M) {
	if spec := os.Getenv(helperEnv); spec != "" {
		os.Exit(runHelper(spec))
	}
	defer shared.stop()
	defer postgres.Stop()
	cluster.Main(m)
}

// parallelUnlessLong marks a mostly idle test as parallel. With -long, tests run alone so that their
// measurements are valid.
func parallelUnlessLong(t *testing.T) {
	if !*long {
		t.Parallel()
	}
}

// pick returns its first argument by default, and its second under -long.
func pick[T any](short, longForm T) T {
	if *long {
		return longForm
	}
	return short
}

// figure logs a measurement for the test report.
func figure(t *testing.T, format string, args ...any) {
	t.Helper()
	t.Logf("figure: %s: %s", t.Name(), fmt.Sprintf(format, args...))
}
