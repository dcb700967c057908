package benchcmd

import (
	"errors"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

func TestBenchLossOutranksFailure(t *testing.T) {
	var r benchReport
	r.add("fill", loadgen.Result{Counts: loadgen.Counts{Lost: 1}})
	r.add("pairs", loadgen.Result{Counts: loadgen.Counts{Failed: 1}})
	if e, ok := errors.AsType[*cli.Error](r.failure("bench")); !ok || e.Kind != cli.LockLost {
		t.Errorf("got %v, want a lost lock", e)
	}
}
