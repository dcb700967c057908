// Package mortisetest provides an in-memory Mortise server, for testing how an application handles a lost or
// suspended lock.
//
//	server := mortisetest.NewServer(t)
//	grant, err := server.Client("worker").Lock(t.Context(), "job")
//	...
//	server.Expire("worker") // grant.Err() is now a *mortise.LostError
//
// The clients are the real SDK, connected without a network. Server and clients also work inside a
// [testing/synctest] bubble, where waiting for a TTL or a lock-delay takes no real time.
//
// The server models all lock modes, queues, leases, lock-delays, minimum holds, reservations, watches, elections and
// both tiers. It has no access control, quotas or size limits.
package mortisetest

import (
	"context"
	"sync"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/internal/memservice"
	"google.golang.org/grpc"
)

// shards exceeds one, so that a session's locks have separate leases as in a real cluster.
const shards = 4

// Server is an in-memory lock service. Faults apply to all clients with a given name. Its methods are safe for
// concurrent use, and panic if they are given a client name that was not passed to Client or Config.
type Server struct {
	t       testing.TB
	service *memservice.Service

	mu    sync.Mutex
	hosts map[string]*host // by client name
}

// NewServer starts a server that stops when the test ends.
func NewServer(t testing.TB) *Server {
	s := &Server{t: t, service: memservice.NewService(shards), hosts: map[string]*host{}}
	t.Cleanup(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, h := range s.hosts {
			h.server.Stop()
		}
		s.service.Stop()
	})
	return s
}

// Config returns the configuration of a client of s, for code that calls [mortise.Open] itself. The caller may change
// any field except Endpoints, ClientName, DialOptions and Clock, and must close the client.
func (s *Server) Config(clientName string) mortise.Config {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.hosts[clientName]
	if h == nil {
		h = newHost(s.service)
		s.hosts[clientName] = h
	}
	return mortise.Config{
		Endpoints:   []string{"192.0.2.1:7420"}, // never dialed; a host name would cause a DNS lookup
		ClientName:  clientName,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(h.dial)},
		Clock:       h.now,
	}
}

// Client returns a new client of s with default settings, which is closed when the test ends. clientName must be a
// valid, non-empty Config.ClientName.
func (s *Server) Client(clientName string) *mortise.Client {
	s.t.Helper()
	c, err := mortise.Open(context.Background(), s.Config(clientName))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		s.Thaw(clientName)
		s.Heal(clientName)
		if err := c.Close(context.Background()); err != nil {
			s.t.Errorf("mortisetest: closing client %q: %v", clientName, err)
		}
	})
	return c
}

func (s *Server) host(clientName string) *host {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.hosts[clientName]
	if h == nil {
		panic("mortisetest: unknown client name " + clientName)
	}
	return h
}

// Expire ends all leases of a client at once. Its grants are lost with [mortise.LostDeadline] before the locks pass to
// their waiters, as after a missed renewal. Those with [mortise.WithMaxSuspend] are suspended instead, and lost at the
// next renewal. The client can then acquire locks again.
func (s *Server) Expire(clientName string) {
	h := s.host(clientName)
	s.service.With(func(m *memservice.Model, now memservice.Time) {
		h.advance(m.LongestTTL(clientName))
		h.disconnect() // makes the client read its clock
		m.Expire(clientName, now)
	})
}

// Freeze ends all leases of a client without its knowledge. Its locks pass to their waiters, while its grants report no
// error until [Server.Thaw]. That is the state of a process that pauses right after checking its grant, so only
// fencing can reject its writes. A frozen client's acquires and releases get no response.
func (s *Server) Freeze(clientName string) {
	h := s.host(clientName)
	s.service.With(func(m *memservice.Model, now memservice.Time) {
		h.freeze(m.LongestTTL(clientName))
		m.Expire(clientName, now)
	})
}

// Thaw ends a [Server.Freeze], if any. The client's grants are lost with [mortise.LostDeadline].
func (s *Server) Thaw(clientName string) { s.host(clientName).thaw() }

// Partition breaks a client's connections and refuses new ones until [Server.Heal]. Time passes normally: the client's
// grants become suspect, and are lost if the partition outlasts their leases.
func (s *Server) Partition(clientName string) { s.host(clientName).setPartitioned(true) }

// Suspend makes a client see an outage of the service that has already lasted one TTL, until [Server.Heal]. Its grants
// pass their deadlines at once, while the server keeps its strict locks. Those with [mortise.WithMaxSuspend] are
// suspended, and resume after Heal unless [Server.Expire] or [Server.ForceRelease] has ended them. The others are lost.
func (s *Server) Suspend(clientName string) {
	h := s.host(clientName)
	s.service.With(func(m *memservice.Model, now memservice.Time) {
		m.Preserve(clientName, true, now)
		h.advance(m.LongestTTL(clientName))
		h.setPartitioned(true)
	})
}

// Heal ends a [Server.Partition] or a [Server.Suspend], if any.
func (s *Server) Heal(clientName string) {
	h := s.host(clientName)
	s.service.With(func(m *memservice.Model, now memservice.Time) { m.Preserve(clientName, false, now) })
	h.setPartitioned(false)
}

// ForceRelease releases a strict lock as an admin would. lockName includes the namespace. The holders are notified
// asynchronously, with [mortise.LostForced].
func (s *Server) ForceRelease(lockName string) {
	s.service.With(func(m *memservice.Model, now memservice.Time) { m.Force(lockName, now) })
}

// SetLimit gives an idle counted lock a limit of at least 1, as an admin would. lockName includes the namespace.
func (s *Server) SetLimit(lockName string, limit uint32) {
	s.service.With(func(m *memservice.Model, _ memservice.Time) { m.Limits[lockName] = limit })
}
