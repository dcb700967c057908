package servertls

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/proto/pki"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newCA(name string) *certauth.CA { return must(certauth.NewCA(name, 100*time.Hour)) }

func nodeOf(ca *certauth.CA, validity time.Duration) pki.Pair {
	return must(ca.IssueNode("n", []string{"127.0.0.1"}, validity))
}

// customNode returns a modified node certificate, such as another issuer might create.
func customNode(ca *certauth.CA, modify func(*x509.Certificate)) pki.Pair {
	pair := nodeOf(ca, time.Hour)
	leaf, parent := must(pair.TLS()).Leaf, must(ca.TLS())
	modify(leaf)
	der := must(x509.CreateCertificate(rand.Reader, leaf, parent.Leaf, leaf.PublicKey,
		parent.PrivateKey.(*ecdsa.PrivateKey)))
	return pki.Pair{Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), Key: pair.Key}
}

const spiffeID = "spiffe://example.com/mortise"

func write(t *testing.T, f Files, pair pki.Pair, peerCAs, clientCAs []byte) {
	t.Helper()
	files := map[string][]byte{f.Cert: pair.Cert, f.Key: pair.Key, f.CA: peerCAs, f.ClientCA: clientCAs}
	for path, text := range files {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func open(t *testing.T, ca *certauth.CA, clientCAs []byte) *Source {
	in := func(dir string) Files {
		return Files{filepath.Join(dir, "crt"), filepath.Join(dir, "key"), filepath.Join(dir, "ca"),
			filepath.Join(dir, "client-ca"), []string{pki.PeerName, spiffeID}}
	}
	f := in(t.TempDir())
	write(t, f, nodeOf(ca, time.Hour), ca.Cert, clientCAs)
	return must(Open(f, slog.New(slog.DiscardHandler)))
}

// presenting returns a configuration for either end that presents a certificate and verifies nothing.
func presenting(pair pki.Pair) *tls.Config {
	c := &tls.Config{InsecureSkipVerify: true}
	if pair.Cert != nil {
		cert := must(pair.TLS())
		c.Certificates = []tls.Certificate{cert}
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
	}
	return c
}

// connect returns the client's end of a connection to an echo server, and the error of a first round trip.
func connect(t *testing.T, server, client *tls.Config) (*tls.Conn, error) {
	lis := tls.NewListener(must(connlimit.New(connlimit.Config{}).Listen("127.0.0.1:0")), server)
	defer lis.Close()
	conn := tls.Client(must(net.Dial("tcp", lis.Addr().String())), client)
	t.Cleanup(func() { conn.Close() })
	accepted := must(lis.Accept())
	go func() {
		defer accepted.Close()
		_, _ = io.Copy(accepted, accepted)
	}()
	return conn, echo(conn)
}

func echo(conn net.Conn) error {
	b := []byte{1}
	_, err := conn.Write(b)
	if err == nil {
		_, err = conn.Read(b)
	}
	return err
}

func TestAcceptedCertificates(t *testing.T) {
	ca, clientCA, foreign := newCA("peers"), newCA("clients"), newCA("peers")
	s := open(t, ca, slices.Concat(ca.Cert, clientCA.Cert))
	names := func(names ...string) pki.Pair {
		return customNode(ca, func(c *x509.Certificate) { c.DNSNames = names })
	}
	usage := func(u x509.ExtKeyUsage) pki.Pair {
		return customNode(ca, func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{u} })
	}
	for _, c := range []struct {
		name         string
		pair         pki.Pair
		peer, client bool
	}{
		{"node", nodeOf(ca, time.Hour), true, true},
		{"SPIFFE node", customNode(ca, func(c *x509.Certificate) {
			c.DNSNames, c.URIs = nil, []*url.URL{must(url.Parse(spiffeID))}
		}), true, true},
		{"no certificate", pki.Pair{}, false, true},
		{"client", must(ca.IssueClient("alice", time.Hour)), false, true},
		{"client named like a peer", must(ca.IssueClient(spiffeID, time.Hour)), false, true},
		{"both usages without a peer name", names("alice"), false, true},
		{"wildcard", names("*.mortise.internal"), false, true},
		{"server usage only", usage(x509.ExtKeyUsageServerAuth), false, false},
		{"client usage only", usage(x509.ExtKeyUsageClientAuth), false, true},
		{"node of the client CA", nodeOf(clientCA, time.Hour), false, true},
		{"node of a foreign CA", nodeOf(foreign, time.Hour), false, false},
		{"foreign node with its CA appended", func() pki.Pair {
			p := nodeOf(foreign, time.Hour)
			return pki.Pair{Cert: slices.Concat(p.Cert, foreign.Cert), Key: p.Key}
		}(), false, false},
		{"expired node", nodeOf(ca, -time.Minute), false, false},
	} {
		if _, err := connect(t, s.PeerListener(), presenting(c.pair)); (err == nil) != c.peer {
			t.Errorf("%s at the peer listener: %v", c.name, err)
		}
		if _, err := connect(t, presenting(c.pair), s.PeerDialer()); (err == nil) != c.peer {
			t.Errorf("%s dialed as a peer: %v", c.name, err)
		}
		if _, err := connect(t, s.ClientListener(), presenting(c.pair)); (err == nil) != c.client {
			t.Errorf("%s at the client listener: %v", c.name, err)
		}
	}
}

func TestInvalidFilesKeepLastVersion(t *testing.T) {
	ca, other := newCA("a"), newCA("b")
	s := open(t, ca, ca.Cert)
	before, good := s.current.Load(), nodeOf(ca, 2*time.Hour)
	for _, c := range []struct {
		want          string
		pair          pki.Pair
		cas, clientCA []byte
	}{
		{"no PEM certificate", pki.Pair{Key: good.Key}, ca.Cert, ca.Cert},
		{"does not match", pki.Pair{Cert: good.Cert, Key: ca.Key}, ca.Cert, ca.Cert},
		{"expired at", nodeOf(ca, -time.Minute), ca.Cert, ca.Cert},
		{"tls.peer_names", must(ca.IssueClient("alice", time.Hour)), ca.Cert, ca.Cert},
		{"unknown authority", good, other.Cert, ca.Cert},
		{"truncated", good, slices.Concat(ca.Cert, other.Cert[:200]), ca.Cert},
		{"client-ca: no PEM certificate", good, ca.Cert, nil},
	} {
		write(t, s.files, c.pair, c.cas, c.clientCA)
		if changed, err := s.Reload(); changed || err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, %v; want an error with %q", changed, err, c.want)
		}
		if _, err := connect(t, s.PeerListener(), s.PeerDialer()); err != nil || s.current.Load() != before {
			t.Errorf("after %q, the last valid version is not in use: %v", c.want, err)
		}
	}
	write(t, s.files, good, ca.Cert, ca.Cert)
	if !must(s.Reload()) || must(s.Reload()) {
		t.Error("want exactly one change")
	}
	want := must(good.TLS()).Leaf
	conn := must(connect(t, s.ClientListener(), presenting(good)))
	if !conn.ConnectionState().PeerCertificates[0].Equal(want) {
		t.Error("the new certificate is not served")
	}
	reg := prometheus.NewRegistry()
	reg.MustRegister(scrape.Func(s.Export))
	for _, m := range must(reg.Gather())[0].Metric {
		isLeaf := m.Label[0].GetValue() == "cert_file"
		if isLeaf != (m.Gauge.GetValue() == float64(want.NotAfter.Unix())) {
			t.Errorf("got %v for a certificate that expires at %d", m, want.NotAfter.Unix())
		}
	}
}

func TestRemovedCA(t *testing.T) {
	old, next := newCA("old"), newCA("new")
	s := open(t, old, old.Cert)
	own, both := nodeOf(next, time.Hour), slices.Concat(old.Cert, next.Cert)
	write(t, s.files, own, both, both)
	must(s.Reload())
	stale := presenting(nodeOf(old, time.Hour))
	stale.ClientSessionCache, stale.ServerName = tls.NewLRUClientSessionCache(1), "resumable"
	listeners := []*tls.Config{s.PeerListener(), s.ClientListener()}
	var doomed, kept []net.Conn
	for _, l := range listeners {
		doomed, kept = append(doomed, must(connect(t, l, stale))), append(kept, must(connect(t, l, presenting(own))))
	}
	write(t, s.files, own, next.Cert, next.Cert)
	must(s.Reload())
	for i, l := range listeners {
		if echo(doomed[i]) == nil || echo(kept[i]) != nil {
			t.Errorf("listener %d: want only the connection of the removed CA closed", i)
		}
		if _, err := connect(t, l, stale); err == nil {
			t.Errorf("listener %d accepts the removed CA", i)
		}
	}
	for conn := range s.sockets {
		conn.Close()
	}
	must(s.Reload())
	if len(s.sockets) > 0 {
		t.Errorf("%d closed connections are still tracked", len(s.sockets))
	}
}

func TestRevokedPeer(t *testing.T) {
	ca := newCA("peers")
	s, leaked, other := open(t, ca, ca.Cert), nodeOf(ca, time.Hour), nodeOf(ca, time.Hour)
	doomed := must(connect(t, s.PeerListener(), presenting(leaked)))
	kept := must(connect(t, s.PeerListener(), presenting(other)))
	key := policy.HashKey(must(pki.ParseCertificates(leaked.Cert))[0])
	s.SetPolicy(&placementv1.Policy{Revoked: &placementv1.Revoked{Keys: []string{key.String()}}})
	must(s.Reload())
	if echo(doomed) == nil || echo(kept) != nil {
		t.Error("want only the connection of the revoked key closed")
	}
	if _, err := connect(t, s.PeerListener(), presenting(leaked)); err == nil {
		t.Error("the listener accepts the revoked key")
	}
	if _, err := connect(t, presenting(leaked), s.PeerDialer()); err == nil {
		t.Error("the dialer accepts the revoked key")
	}
	must(connect(t, presenting(other), s.PeerDialer()))
}
