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
	count      prometheus.Gauge
	closures   *prometheus.CounterVec
	rejections prometheus.Counter

	mu       sync.Mutex
	open     map[*socket]bool
	stopping bool
}

func newSocketTable(reg prometheus.Registerer) *socketTable {
	t := &socketTable{
		open:  map[*socket]bool{},
		count: prometheus.NewGauge(prometheus.GaugeOpts{Name: "mortise_gateway_sockets", Help: "Open sockets."}),
		closures: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_sockets_closed_total",
			Help: "Closed sockets by cause."}, []string{"cause"}),
		rejections: prometheus.NewCounter(prometheus.CounterOpts{Name: "mortise_gateway_socket_rejections_total",
			Help: "Calls on sockets that were rejected because their account has too many calls or bytes."}),
	}
	for _, why := range []*closure{
		closeIdle, closeShutdown, closeSlowReader, closeCredential, closeMalformed, closeDisconnected,
	} {
		t.closures.WithLabelValues(why.label)
	}
	if reg != nil {
		reg.MustRegister(t.count, t.closures, t.rejections)
	}
	return t
}

// serve runs a socket until it is closed.
func (t *socketTable) serve(s *socket) {
	t.mu.Lock()
	t.open[s] = true
	if t.stopping {
		s.drain()
	}
	t.mu.Unlock()
	t.count.Inc()
	t.closures.WithLabelValues(s.serve().label).Inc()
	t.count.Dec()
	t.mu.Lock()
	delete(t.open, s)
	t.mu.Unlock()
}

// drain drains all present and future sockets, and returns the present ones.
func (t *socketTable) drain() []*socket {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopping = true
	for s := range t.open {
		s.drain()
	}
	return slices.Collect(maps.Keys(t.open))
}

// Shutdown does for sockets what http.Server.Shutdown does for other connections. It rejects their new calls, and
// closes each after its last reply. It returns when all are closed, or with ctx's error.
func (h *Handler) Shutdown(ctx context.Context) error {
	for _, s := range h.sockets.drain() {
		select {
		case <-s.closed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Close closes all sockets at once, which cancels their calls.
func (h *Handler) Close() {
	for _, s := range h.sockets.drain() {
		s.disconnect()
	}
}
