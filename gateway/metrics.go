package gateway

import (
	"context"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// metrics are documented in docs/metrics.md. No label identifies a lock, client or session.
type metrics struct {
	calls       *prometheus.CounterVec
	seconds     *prometheus.HistogramVec
	slowReaders prometheus.Counter
	batch       prometheus.Histogram
	ops         [numOps]prometheus.Counter
	events      [numEvents]prometheus.Counter
	tiers       *tierMetrics
}

var opNames = [...]string{
	"unknown", "open", "resume", "renew", "acquire", "cancel", "release", "close", "inventory", "fast",
}

var eventNames = [...]string{
	"unknown", "opened", "resumed", "renewed", "granted", "waiting", "ended", "cancelled", "released", "lost",
	"registration_ended", "inventory", "closed", "go_away", "failed", "fast", "session_token", "unreachable",
}

const (
	numOps    = len(opNames)
	numEvents = len(eventNames)
)

func newMetrics(g *Gateway, reg *prometheus.Registry) *metrics {
	m := &metrics{
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_calls_total",
			Help: "Finished unary calls by method and gRPC code."}, []string{"method", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "mortise_gateway_call_seconds",
			Help:    "Duration of unary calls, waits included.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2.5, 12)}, []string{"method"}),
		slowReaders: prometheus.NewCounter(prometheus.CounterOpts{Name: "mortise_gateway_slow_readers_total",
			Help: "Clients disconnected because they did not read their stream."}),
		batch: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "mortise_gateway_loop_batch",
			Help:    "Inputs processed per iteration of the event loop.",
			Buckets: prometheus.ExponentialBuckets(1, 4, 8)}),
		tiers: newTierMetrics(reg),
	}
	ops := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_stream_ops_total",
		Help: "Operations received on session streams."}, []string{"op"})
	events := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_stream_events_total",
		Help: "Events sent on session streams."}, []string{"event"})
	for i, n := range opNames {
		m.ops[i] = ops.WithLabelValues(n)
	}
	for i, n := range eventNames {
		m.events[i] = events.WithLabelValues(n)
	}
	reg.MustRegister(m.calls, m.seconds, m.slowReaders, m.batch, ops, events)
	reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "mortise_gateway_retired_key_tokens_total",
		Help: "Session tokens accepted under a retired cluster key."},
		func() float64 { return float64(g.tokens.RetiredUses()) }))
	reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "mortise_gateway_path_changes_total",
		Help: "Switches between the direct path to a node and relays."},
		func() float64 { return float64(g.conns.Stats().Changes) }))
	gauge := func(name, help string, f func(*loopState) int) {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "mortise_gateway_" + name, Help: help},
			func() float64 { return float64(f(g.state.Load())) }))
	}
	gauge("streams", "Open session streams.", func(s *loopState) int { return s.Streams })
	gauge("calls", "Unary calls in progress.", func(s *loopState) int { return s.Calls })
	gauge("outstanding_requests", "Accepted requests that have not completed, including waits.",
		func(s *loopState) int { return s.Outstanding })
	gauge("inflight_requests", "Requests in flight at a node.", func(s *loopState) int { return s.InFlight })
	gauge("unary_sessions", "Cached unary sessions.", func(s *loopState) int { return s.UnarySessions })
	gauge("nodes_connected", "Nodes whose stream is up.", func(s *loopState) int { return s.Nodes })
	gauge("nodes_relayed", "Nodes that this gateway reaches through another node.",
		func(*loopState) int { return g.conns.Stats().Relayed })
	gauge("shards", "Lock shards in the placement map.", func(s *loopState) int { return s.shards })
	gauge("shards_led", "Lock shards whose leader this gateway can reach.", func(s *loopState) int { return s.led })
	gauge("map_generation", "Generation of the placement map in use.", func(*loopState) int {
		return int(g.generation())
	})
	return m
}

// instrumented is the api.Service middleware that counts and times unary LockService calls.
type instrumented struct {
	api.Service
	metrics *metrics
}

func (s instrumented) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	start := time.Now()
	resp, err := s.Service.Call(ctx, caller, method, req)
	if method.IsLockService() {
		s.metrics.calls.WithLabelValues(method.Name(), status.Code(err).String()).Inc()
		s.metrics.seconds.WithLabelValues(method.Name()).Observe(time.Since(start).Seconds())
	}
	return resp, err
}

// received counts a frame's operations by type. The indexes refer to opNames.
func (m *metrics) received(ops []*lockv1.SessionOp) {
	for _, o := range ops {
		i := 0
		switch o.GetOp().(type) {
		case *lockv1.SessionOp_Open:
			i = 1
		case *lockv1.SessionOp_Resume:
			i = 2
		case *lockv1.SessionOp_Renew:
			i = 3
		case *lockv1.SessionOp_Acquire:
			i = 4
		case *lockv1.SessionOp_Cancel:
			i = 5
		case *lockv1.SessionOp_Release:
			i = 6
		case *lockv1.SessionOp_Close:
			i = 7
		case *lockv1.SessionOp_Inventory:
			i = 8
		case *lockv1.SessionOp_Fast:
			i = 9
		}
		m.ops[i].Inc()
	}
}

func (m *metrics) sent(events []*lockv1.SessionEvent) {
	for _, e := range events {
		i := 0
		switch e.GetEvent().(type) {
		case *lockv1.SessionEvent_Opened:
			i = 1
		case *lockv1.SessionEvent_Resumed:
			i = 2
		case *lockv1.SessionEvent_Renewed:
			i = 3
		case *lockv1.SessionEvent_Granted:
			i = 4
		case *lockv1.SessionEvent_Waiting:
			i = 5
		case *lockv1.SessionEvent_Ended:
			i = 6
		case *lockv1.SessionEvent_Cancelled:
			i = 7
		case *lockv1.SessionEvent_Released:
			i = 8
		case *lockv1.SessionEvent_Lost:
			i = 9
		case *lockv1.SessionEvent_RegistrationEnded:
			i = 10
		case *lockv1.SessionEvent_Inventory:
			i = 11
		case *lockv1.SessionEvent_Closed:
			i = 12
		case *lockv1.SessionEvent_GoAway:
			i = 13
		case *lockv1.SessionEvent_Failed:
			i = 14
		case *lockv1.SessionEvent_SessionToken:
			i = 16
		case *lockv1.SessionEvent_Fast:
			i = 15
		case *lockv1.SessionEvent_Unreachable:
			i = 17
		}
		m.events[i].Inc()
	}
}
