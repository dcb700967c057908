package policy

import (
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// callMetrics count and time the calls of LockService. No label identifies a lock, client or session.
type callMetrics struct {
	calls   *prometheus.CounterVec
	seconds *prometheus.HistogramVec
	// byMethod has the *methodMetrics of each api.Method, because looking up labels is too slow for every call.
	byMethod sync.Map
}

type methodMetrics struct {
	succeeded prometheus.Counter
	seconds   prometheus.Observer
}

func newCallMetrics(reg prometheus.Registerer) *callMetrics {
	m := &callMetrics{
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_calls_total",
			Help: "Finished calls by method and gRPC code."}, []string{"method", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "mortise_gateway_call_seconds",
			Help:    "Duration of calls, waits included.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2.5, 12)}, []string{"method"}),
	}
	reg.MustRegister(m.calls, m.seconds)
	return m
}

func (m *callMetrics) observe(method api.Method, took time.Duration, f *lockv1.Failure) {
	stored, ok := m.byMethod.Load(method)
	if !ok {
		stored = &methodMetrics{
			m.calls.WithLabelValues(method.Name(), codes.OK.String()), m.seconds.WithLabelValues(method.Name()),
		}
		m.byMethod.Store(method, stored)
	}
	own := stored.(*methodMetrics)
	own.seconds.Observe(took.Seconds())
	if f == nil {
		own.succeeded.Inc()
	} else {
		m.calls.WithLabelValues(method.Name(), codes.Code(f.Code).String()).Inc()
	}
}

// countForTeams reports the outcome of a call, which is f or else resp, to the metrics of the client's team.
func countForTeams(m *monitor.Monitor, client string, req, resp proto.Message, f *lockv1.Failure) {
	r, extend := monitor.Request{Client: client}, false
	switch q := req.(type) {
	case *lockv1.AcquireRequest:
		r.Acquire = q.Token == nil // a confirmation repeats a grant that was counted
		if q.Tier == lockv1.Tier_TIER_FAST {
			r.Tier, r.Acquire = monitor.Fast, true
		}
	case *lockv1.ExtendRequest:
		r.Tier, extend = monitor.Fast, true
	}
	if q, ok := req.(interface{ GetName() string }); ok && len(q.GetName()) <= lockv1.MaxNameBytes {
		r.Lock = q.GetName()
	}
	acquired, _ := resp.(*lockv1.AcquireResponse)
	switch why := reason.Of(f); {
	case extend && why == reason.TokenNotCurrent:
		m.Dropped(r, client)
	case acquired.GetQueued() || why == reason.CallSuperseded: // a later call has the acquire's result
	case f != nil:
		m.Failed(r, codes.Code(f.Code), why)
	case r.Acquire && acquired.GetGranted():
		m.Completed(r, monitor.Granted)
	case r.Acquire:
		m.Completed(r, monitor.Busy)
	}
}
