package cli

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/bench"
)

func TestBenchRejectsInvalidFlags(t *testing.T) {
	for _, line := range []string{
		"fleet --clients 0", "fleet --processes 0", "fleet --locks -1", "fleet --in-flight 0", "fleet --rate -1",
		"fleet --max-pending 0", "fleet --ttl 1ms", "fleet --duration 0s", "fleet --name-bytes 513",
		"fleet --profile-dir bench.go", "pairs --workers 0", "pairs --names -1", "pairs --warm-up -1s",
	} {
		args := strings.Fields("bench " + line)
		err := Run(t.Context(), &Env{Out: io.Discard, Err: io.Discard}, args)
		e, ok := errors.AsType[*Error](err)
		if !ok || e.Kind != Usage || !strings.Contains(e.Error(), args[2]+" must") {
			t.Errorf("%s: got %v, want a usage error that names the flag", line, err)
		}
	}
}

func TestBenchLossOutranksFailure(t *testing.T) {
	var r benchReport
	r.add("fill", bench.Result{Counts: bench.Counts{Lost: 1}})
	r.add("pairs", bench.Result{Counts: bench.Counts{Failed: 1}})
	if e, ok := errors.AsType[*Error](r.verdict("bench")); !ok || e.Kind != LockLost {
		t.Errorf("got %v, want a lost lock", e)
	}
}
