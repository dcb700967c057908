package server

import (
	"crypto/tls"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/proto/pki"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// testCA issues the certificates of all servers and clients in these tests.
var (
	testCA   = must(certauth.NewCA("test", 24*time.Hour))
	nodePair = must(testCA.IssueNode("n1", []string{"127.0.0.1"}, 24*time.Hour))
)

// tlsSettings writes a node's TLS files and returns their settings.
func tlsSettings(t testing.TB) []string {
	dir := t.TempDir()
	cert, key, ca := filepath.Join(dir, "crt"), filepath.Join(dir, "key"), filepath.Join(dir, "ca")
	err := errors.Join(certauth.WritePair(nodePair, cert, key), atomicfile.Write(ca, testCA.Cert, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return []string{"tls.cert_file=" + cert, "tls.key_file=" + key, "tls.ca_file=" + ca}
}

// clientTLS returns a client configuration that presents the given certificates.
func clientTLS(pairs ...pki.Pair) *tls.Config {
	c := &tls.Config{RootCAs: testCA.Pool(), ServerName: "127.0.0.1"}
	for _, p := range pairs {
		c.Certificates = append(c.Certificates, must(p.TLS()))
	}
	return c
}
