// Package servertls provides the TLS configurations of a node or gateway, from files that can change while the server
// runs.
//
// Invariants:
//
//  1. Every handshake uses one validated version of all files. An invalid version is never used.
//  2. A peer's certificate chains to the peer CAs, is valid for both server and client authentication, and has one of
//     the peer names. Both ends of a connection check these conditions. Neither end checks the address, so nodes can
//     change addresses.
//  3. TLS sessions are never resumed, so every connection is verified against the current CAs.
//  4. A connection, whether accepted or dialed, is closed once the CA of its certificate is no longer trusted.
//  5. A peer whose key the policy revokes fails handshakes, and its connections are closed. A client with a
//     revoked key still passes the handshake. The gateway rejects its calls instead, because the gateway can tell the
//     client the reason.
package servertls

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/mortise-lock/mortise/internal/observe/scrape"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
)

// Source holds the last valid version of a server's Files. It is safe for concurrent use. A nil Source stands for
// plaintext, and returns nil configurations.
type Source struct {
	files     Files
	log       *slog.Logger
	current   atomic.Pointer[material]
	revoked   atomic.Pointer[policy.Revocations]
	rejectLog rate.Sometimes

	mu      sync.Mutex
	sockets map[socket]credential
}

// socket is a TCP connection, which a listener may have wrapped.
type socket interface {
	net.Conn
	syscall.Conn
}

// credential records how a connection was authenticated.
type credential struct {
	root *x509.Certificate
	peer *x509.Certificate // the leaf; nil for a client
}

// Open loads the files. Its errors are those of Files.Check.
func Open(files Files, log *slog.Logger) (*Source, error) {
	s := &Source{
		files: files, log: log, rejectLog: rate.Sometimes{Interval: 10 * time.Second},
		sockets: map[socket]credential{},
	}
	s.SetPolicy(nil)
	if _, err := s.Reload(); err != nil {
		return nil, err
	}
	return s, nil
}

// Reload reads the files and reports whether a new version took effect. After an error, the previous version stays in
// use. Call it periodically and from one goroutine: it also closes distrusted connections and forgets closed ones.
func (s *Source) Reload() (changed bool, err error) {
	defer s.sweep()
	text, err := s.files.read()
	if old := s.current.Load(); err != nil || old != nil && old.text == text {
		return false, err
	}
	m, err := s.files.parse(text)
	if err != nil {
		return false, err
	}
	s.current.Store(m)
	return true, nil
}

// SetPolicy replaces the revoked keys by those of a policy, which may be nil. The next Reload closes their connections.
func (s *Source) SetPolicy(doc *placementv1.Policy) {
	// The meta shard has validated the policy.
	if revoked, err := policy.CompileRevocations(doc); s != nil && err == nil {
		s.revoked.Store(revoked)
	}
}

// verifyPeer is material.verifyPeer, and also rejects a revoked key.
func (s *Source) verifyPeer(m *material, chain []*x509.Certificate) (root *x509.Certificate, err error) {
	if root, err = m.verifyPeer(chain); err == nil && s.revoked.Load().Key(chain[0]) {
		return nil, fmt.Errorf("the policy revokes the key %v", policy.HashKey(chain[0]))
	}
	return root, err
}

// ClientListener returns the configuration of a listener for clients. A client certificate is optional, and verified if
// presented.
func (s *Source) ClientListener() *tls.Config {
	return s.listener(func(c *tls.Config, m *material, conn net.Conn) {
		c.MinVersion, c.ClientAuth, c.ClientCAs = tls.VersionTLS12, tls.VerifyClientCertIfGiven, m.clients.pool
		c.VerifyConnection = func(state tls.ConnectionState) error {
			if len(state.VerifiedChains) > 0 {
				s.track(conn, credential{root: rootOf(state.VerifiedChains)})
			}
			return nil
		}
	})
}

// PeerListener returns the configuration of a listener that accepts only nodes and gateways.
func (s *Source) PeerListener() *tls.Config {
	return s.listener(func(c *tls.Config, m *material, conn net.Conn) {
		c.MinVersion, c.ClientAuth = tls.VersionTLS13, tls.RequireAnyClientCert
		c.VerifyConnection = func(state tls.ConnectionState) error {
			root, err := s.verifyPeer(m, state.PeerCertificates)
			if err != nil {
				s.logRejection(err, "from", conn.RemoteAddr().String())
				return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
			}
			s.track(conn, credential{root: root, peer: state.PeerCertificates[0]})
			return nil
		}
	})
}

// listener returns a configuration that calls customize for each handshake.
func (s *Source) listener(customize func(*tls.Config, *material, net.Conn)) *tls.Config {
	if s == nil {
		return nil
	}
	return &tls.Config{
		SessionTicketsDisabled: true,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			m := s.current.Load()
			c := &tls.Config{Certificates: []tls.Certificate{m.cert}, SessionTicketsDisabled: true}
			customize(c, m, hello.Conn)
			return c, nil
		},
	}
}

// PeerDialer returns the configuration for connections to nodes.
func (s *Source) PeerDialer() *tls.Config {
	if s == nil {
		return nil
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &s.current.Load().cert, nil
		},
		// The built-in verification has fixed CAs and checks the address. VerifyConnection replaces it.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			_, err := s.verifyPeer(s.current.Load(), state.PeerCertificates)
			if err != nil {
				s.logRejection(err)
			}
			return err
		},
	}
}

// TrackDialed is the rpc.TLSObserver of the connections that use PeerDialer.
func (s *Source) TrackDialed(conn net.Conn, state tls.ConnectionState) {
	root, err := s.verifyPeer(s.current.Load(), state.PeerCertificates)
	if err != nil { // the files or the policy have changed since the handshake
		_ = conn.Close()
		return
	}
	s.track(conn, credential{root: root, peer: state.PeerCertificates[0]})
}

func (s *Source) logRejection(err error, attrs ...any) {
	s.rejectLog.Do(func() { s.log.Warn("rejected the certificate of a peer", append(attrs, "error", err)...) })
}

func (s *Source) track(conn net.Conn, c credential) {
	if tcp, ok := conn.(socket); ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sockets[tcp] = c
	}
}

// sweep checks all connections, even if the CAs are unchanged, because a handshake can finish after a reload.
func (s *Source) sweep() {
	m, distrusted := s.current.Load(), 0
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.sockets, func(conn socket, c credential) bool {
		if c.peer != nil && m.peers.trusts(c.root) && !s.revoked.Load().Key(c.peer) ||
			c.peer == nil && m.clients.trusts(c.root) {
			raw, err := conn.SyscallConn()
			return err != nil || raw.Control(func(uintptr) {}) != nil // fails once the connection is closed
		}
		if conn.Close() == nil {
			distrusted++
		}
		return true
	})
	if distrusted > 0 {
		s.log.Info("closed connections with a distrusted CA or a revoked key", "connections", distrusted)
	}
}

// Certificates describes the loaded version of each file. It returns nil for a nil Source.
func (s *Source) Certificates() []*placementv1.Certificate {
	if s == nil {
		return nil
	}
	describe := func(file string, c *x509.Certificate, hosts ...string) *placementv1.Certificate {
		return &placementv1.Certificate{
			File: file, NotBeforeUnixMs: c.NotBefore.UnixMilli(), NotAfterUnixMs: c.NotAfter.UnixMilli(), Hosts: hosts,
		}
	}
	m := s.current.Load()
	own := describe("cert_file", m.expiring, m.hosts...)
	own.Key = m.key.String()
	return []*placementv1.Certificate{
		own, describe("ca_file", m.peers.expiring), describe("client_ca_file", m.clients.expiring),
	}
}

// Authorities names the loaded CAs of peers and of clients. The renewal of a CA's certificate keeps its name. The
// caller must not modify the results.
func (s *Source) Authorities() (peers, clients []string) {
	m := s.current.Load()
	return m.peers.names, m.clients.names
}

// Export is a scrape.Func.
func (s *Source) Export(m scrape.Metrics) {
	expiry := m.Labeled("mortise_tls_expiry_timestamp_seconds",
		"Unix time at which the first certificate in the loaded version of a file expires.", "file")
	lifetime := m.Labeled("mortise_tls_lifetime_seconds",
		"Validity period of the certificate in a file that expires first.", "file")
	for _, c := range s.Certificates() {
		expiry(c.NotAfterUnixMs/1000, c.File)
		lifetime(c.NotAfterUnixMs/1000-c.NotBeforeUnixMs/1000, c.File)
	}
}
