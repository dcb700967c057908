package httpjson

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// socketTable has the open sockets, which an http.Server forgets when they are hijacked.
type socketTable struct {
	count    prometheus.Gauge
	closures *prometheus.CounterVec

	mu     sync.Mutex
	open   map[*socket]bool
	closed bool
}

func newSocketTable(reg prometheus.Registerer) *socketTable {
	t := &socketTable{
		open:  map[*socket]bool{},
		count: prometheus.NewGauge(prometheus.GaugeOpts{Name: "mortise_gateway_sockets", Help: "Open sockets."}),
		closures: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_sockets_closed_total",
			Help: "Closed sockets by cause."}, []string{"cause"}),
	}
	for _, why := range []*closure{
		closeIdle, closeShutdown, closeSlowReader, closeCredential, closeLimit, closeMalformed, closeDisconnected,
	} {
		t.closures.WithLabelValues(why.label)
	}
	if reg != nil {
		reg.MustRegister(t.count, t.closures)
	}
	return t
}

// start serves a socket in the background until it is closed.
func (t *socketTable) start(s *socket) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open[s] = true
	if t.closed {
		s.disconnect()
	}
	t.count.Inc()
	go func() {
		t.closures.WithLabelValues(s.serve().label).Inc()
		t.count.Dec()
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.open, s)
	}()
}

func (t *socketTable) all() []*socket {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.open))
}

// AwaitSockets returns when the present sockets are closed, or with ctx's error. A socket closes after its stream.
func (h *Handler) AwaitSockets(ctx context.Context) error {
	for _, s := range h.sockets.all() {
		select {
		case <-s.closed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Close closes all present and future sockets at once, which abandons their calls.
func (h *Handler) Close() {
	h.sockets.mu.Lock()
	h.sockets.closed = true
	h.sockets.mu.Unlock()
	for _, s := range h.sockets.all() {
		s.disconnect()
	}
}
