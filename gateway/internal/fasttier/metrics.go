package fasttier

import (
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
)

// Results of a fast operation, as indexes into fastResults.
const (
	fastOK = iota
	fastConflict
	fastStrictOnly
	fastRejected
	fastFailed
)

var fastResults = [...]string{"ok", "conflict", "strict_only", "rejected", "failed"}

// metrics cover both backends.
type metrics struct {
	grants prometheus.Observer
	ops    [fast.Describe + 1][len(fastResults)]prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, grants prometheus.Observer) *metrics {
	ops := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_fast_ops_total",
		Help: "Finished operations of the fast tier."}, []string{"verb", "result"})
	reg.MustRegister(ops)
	m := &metrics{grants: grants}
	for verb := fast.Acquire; verb <= fast.Describe; verb++ {
		for i, result := range fastResults {
			m.ops[verb][i] = ops.WithLabelValues(verb.String(), result)
		}
	}
	return m
}

func (m *metrics) count(o *core.FastOutcome) {
	m.ops[o.Verb][fastResult(o)].Inc()
	if o.Verb == fast.Acquire && o.OK {
		m.grants.Observe(o.Latency.Seconds())
	}
}

func fastResult(o *core.FastOutcome) int {
	switch code := codes.Code(o.Failure.GetCode()); {
	case o.OK:
		return fastOK
	case o.Failure == nil:
		return fastConflict
	case reason.Of(o.Failure) == reason.StrictOnly:
		return fastStrictOnly
	case code == codes.ResourceExhausted || code == codes.InvalidArgument:
		return fastRejected
	}
	return fastFailed
}
