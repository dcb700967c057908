package gateway

import (
	"context"
	"reflect"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// metrics are documented in docs/reference/metrics.md. No label identifies a lock, client or session.
type metrics struct {
	calls       *prometheus.CounterVec
	seconds     *prometheus.HistogramVec
	slowReaders prometheus.Counter
	batch       prometheus.Histogram
	streamCalls oneofCounters
	replies     oneofCounters
	tiers       *tierMetrics
	failures    failureStreaks
}

// oneofCounters has a counter for each field of a oneof, by the Go type of its value. The key nil is for none.
type oneofCounters map[reflect.Type]prometheus.Counter

// countOneof labels the counters with the names of the fields of m's only oneof, whose value get returns.
func countOneof[M proto.Message, V any](vec *prometheus.CounterVec, m M, get func(M) V) oneofCounters {
	counters, message := oneofCounters{nil: vec.WithLabelValues("unknown")}, m.ProtoReflect()
	fields := message.Descriptor().Oneofs().Get(0).Fields()
	for i := range fields.Len() {
		message.Mutable(fields.Get(i))
		counters[reflect.TypeOf(get(m))] = vec.WithLabelValues(string(fields.Get(i).Name()))
	}
	return counters
}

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
	calls := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_stream_calls_total",
		Help: "Calls received on session streams."}, []string{"call"})
	replies := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_stream_replies_total",
		Help: "Replies sent on session streams."}, []string{"reply"})
	m.streamCalls = countOneof(calls, new(lockv1.Call), (*lockv1.Call).GetRequest)
	m.replies = countOneof(replies, new(lockv1.Reply), (*lockv1.Reply).GetResult)
	reg.MustRegister(m.calls, m.seconds, m.slowReaders, m.batch, calls, replies, scrape.Func(g.export))
	return m
}

func (g *Gateway) export(m scrape.Metrics) {
	m.Prefix = "mortise_gateway_"
	s := g.state.Load()
	m.Add("streams", "Open session streams.", s.Streams)
	m.Add("calls", "Unary calls in progress.", s.Calls)
	m.Add("outstanding_requests", "Accepted requests that have not completed, including waits.", s.Outstanding)
	m.Add("inflight_requests", "Requests in flight at a node.", s.InFlight)
	m.Add("nodes_connected", "Nodes whose stream is up.", s.Nodes)
	m.Add("nodes_relayed", "Nodes that this gateway reaches through another node.", g.conns.Stats().Relayed)
	m.Add("shards", "Lock shards in the placement map.", s.shards)
	m.Add("shards_led", "Lock shards whose leader this gateway can reach.", s.led)
	m.Add("map_generation", "Generation of the placement map in use.", g.generation())
	m.Add("path_changes_total", "Switches between the direct path to a node and relays.", g.conns.Stats().Changes)
	m.Add("retired_key_tokens_total", "Session tokens accepted under a retired cluster key.", g.tokens.RetiredUses())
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
		s.metrics.failures.addFailure(lockv1.FailureOf(err))
	}
	return resp, err
}

func (m *metrics) received(calls []*lockv1.Call) {
	for _, c := range calls {
		m.streamCalls[reflect.TypeOf(c.GetRequest())].Inc()
	}
}

func (m *metrics) sent(replies []*lockv1.Reply) {
	for _, r := range replies {
		m.replies[reflect.TypeOf(r.GetResult())].Inc()
		m.failures.addFailure(r.GetFailure())
	}
}
