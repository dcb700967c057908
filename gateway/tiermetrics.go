package gateway

import (
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
)

// fastVerbs is indexed by fast.Verb.
var fastVerbs = [...]string{"unknown", "acquire", "extend", "release", "describe"}

// Results of a fast operation, as indexes into fastResults.
const (
	fastOK = iota
	fastConflict
	fastStrictOnly
	fastRejected
	fastFailed
)

var fastResults = [...]string{"ok", "conflict", "strict_only", "rejected", "failed"}

// tierMetrics are the metrics that distinguish the tiers. They cover streams and unary calls, and both fast backends.
type tierMetrics struct {
	strictGrants, fastGrants prometheus.Observer
	fastOps                  [len(fastVerbs)][len(fastResults)]prometheus.Counter
}

func newTierMetrics(reg *prometheus.Registry) *tierMetrics {
	grants := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "mortise_gateway_grant_seconds",
		Help:    "Time that the shard or Redis took to grant a lock that was free.",
		Buckets: prometheus.ExponentialBuckets(125e-6, 2, 15)}, []string{"tier"})
	ops := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_fast_ops_total",
		Help: "Finished operations of the fast tier."}, []string{"verb", "result"})
	reg.MustRegister(grants, ops)
	m := &tierMetrics{strictGrants: grants.WithLabelValues("strict"), fastGrants: grants.WithLabelValues("fast")}
	for i, verb := range fastVerbs {
		for j, result := range fastResults {
			m.fastOps[i][j] = ops.WithLabelValues(verb, result)
		}
	}
	return m
}

func (m *tierMetrics) observeFast(outcomes []core.FastOutcome) {
	for i := range outcomes {
		m.countFast(&outcomes[i])
	}
}

func (m *tierMetrics) countFast(o *core.FastOutcome) {
	verb := o.Verb
	if verb < 0 || int(verb) >= len(fastVerbs) {
		verb = 0
	}
	m.fastOps[verb][fastResult(o)].Inc()
	if verb == fast.Acquire && o.OK {
		m.fastGrants.Observe(o.Latency.Seconds())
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
