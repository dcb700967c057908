package mortisetest

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/sdk/internal/memservice"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
)

// host is the clock and the network of the clients with one name. It has a gateway of its own, so that its faults
// affect no other client.
type host struct {
	gateway  *memservice.Gateway
	server   *grpc.Server
	listener *bufconn.Listener

	mu          sync.Mutex
	conns       []net.Conn
	partitioned bool
	origin      time.Time     // the clock reads the time since origin
	frozenAt    time.Duration // the clock's reading while it is frozen; otherwise 0
}

func newHost(service *memservice.Service) *host {
	h := &host{
		gateway: &memservice.Gateway{Service: service, SparesReads: true},
		server:  grpc.NewServer(), listener: bufconn.Listen(1 << 18),
		origin: time.Now().Add(-time.Hour), // readings must be positive
	}
	h.gateway.Register(h.server)
	go func() { _ = h.server.Serve(h.listener) }() // fails only if the server has already been stopped
	return h
}

func (h *host) now() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.frozenAt != 0 {
		return h.frozenAt
	}
	return time.Since(h.origin)
}

// advance moves the clock forward by d. A frozen clock shows the change when it thaws.
func (h *host) advance(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.origin = h.origin.Add(-d)
}

// freeze stops the clock and drops the frames of sessions. The pause will appear to have lasted at least d.
func (h *host) freeze(d time.Duration) {
	h.gateway.Blackhole.Store(true)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.frozenAt == 0 {
		h.frozenAt, h.origin = time.Since(h.origin), h.origin.Add(-d)
	}
}

func (h *host) thaw() {
	h.mu.Lock()
	frozen := h.frozenAt != 0
	h.frozenAt = 0
	h.mu.Unlock()
	if frozen {
		h.gateway.Blackhole.Store(false)
		h.disconnect() // the streams have lost frames
	}
}

func (h *host) dial(ctx context.Context, _ string) (net.Conn, error) {
	conn, err := h.listener.DialContext(ctx)
	if err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.partitioned {
		conn.Close()
		return nil, errors.New("mortisetest: the client is partitioned")
	}
	h.conns = append(h.conns, conn)
	return conn, nil
}

func (h *host) setPartitioned(partitioned bool) {
	h.mu.Lock()
	h.partitioned = partitioned
	h.mu.Unlock()
	if partitioned {
		h.disconnect()
	}
}

func (h *host) disconnect() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, conn := range h.conns {
		conn.Close()
	}
	h.conns = nil
}
