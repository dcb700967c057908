//go:build system

package security

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/pki"
)

// TestCARenewalWithBundle renews the CA as an automatic issuer does: one server at a time, with trust bundles that are
// separate from the certificates. The new certificates come from an intermediate CA.
func TestCARenewalWithBundle(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.NewSecure(t)
	r := &rotation{t: t, c: c}
	c.AddNodes(cluster.NodeSpecs(3)...)
	c.AddGateway("g", cluster.FreeAddr(t))
	var listeners []string
	for _, s := range c.Servers {
		s.TLS.ClientCAFile = s.TLS.CAFile + ".clients"
		r.write(s.TLS.ClientCAFile, c.CA.Cert)
		metrics, pprof := cluster.FreeAddr(t), cluster.FreeAddr(t)
		s.Env = []string{"MORTISE_TLS_CLIENT_CA_FILE=" + s.TLS.ClientCAFile, "MORTISE_METRICS_LISTEN=" + metrics,
			"MORTISE_PPROF_LISTEN=" + pprof}
		listeners = append(listeners, s.GRPC, s.HTTP, metrics, pprof)
		if s.Name != "g" {
			listeners = append(listeners, s.Listen)
		}
	}
	c.Launch(c.Servers...)
	c.Init()
	c.WaitReady(c.Servers...)
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 6, TTL: 10 * time.Second, Think: 100 * time.Millisecond, Names: 4,
		Contested: 2, Timeout: 30 * time.Second, TLS: c.ClientFiles("team")}, c.Endpoints()...)
	held := l.AcquireMany(186, func(i int) string { return fmt.Sprint("held/", i) })

	stolen, err := c.CA.IssueNode("thief", nil, time.Hour)
	r.must(err)
	root, issuer := r.newIntermediate()
	withChain := func(p pki.Pair, err error) pki.Pair {
		r.must(err)
		return pki.Pair{Cert: slices.Concat(p.Cert, issuer.Cert), Key: p.Key}
	}
	writers := []func(string, []byte){r.write, r.writeInPlace, r.swapLink, r.swapLink}
	eachServer := func(change func(s *cluster.Server, write func(string, []byte))) {
		for i := range c.Servers {
			r.servers = c.Servers[i : i+1]
			r.reload(func(s *cluster.Server) { change(s, writers[i]) })
		}
	}
	trust := func(bundle []byte) {
		r.write(c.CAFile(), bundle)
		eachServer(func(s *cluster.Server, write func(string, []byte)) {
			write(s.TLS.CAFile, bundle)
			write(s.TLS.ClientCAFile, bundle)
		})
	}

	trust(slices.Concat(root, c.CA.Cert))
	var renewed pki.Pair
	eachServer(func(s *cluster.Server, write func(string, []byte)) {
		renewed = withChain(issuer.IssueNode(s.Name, []string{"127.0.0.1"}, cluster.CertValidity))
		write(s.TLS.CertFile, renewed.Cert)
		write(s.TLS.KeyFile, renewed.Key)
	})
	for _, name := range []string{cluster.Admin, "team"} {
		files := c.ClientFiles(name)
		r.must(certauth.WritePair(withChain(issuer.IssueClient(name, cluster.CertValidity)), files.Cert, files.Key))
	}
	r.waitAccepted(listeners, stolen, true)
	trust(root)
	r.waitAccepted(listeners, stolen, false)
	r.waitAccepted(listeners, renewed, true)

	e2e.Pause(t.Context(), 10*time.Second) // every hold now depends on a renewal under the new CA
	r.waitHealthy()
	l.ReleaseMany(held)
	l.Stop()
}

func (r *rotation) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// newIntermediate returns the certificate of a new root CA, and a CA that it has signed.
func (r *rotation) newIntermediate() ([]byte, *certauth.CA) {
	var root tls.Certificate
	var pairs []pki.Pair
	for _, name := range []string{"root", "intermediate"} {
		ca, err := certauth.NewCA(name, 10*cluster.CertValidity)
		r.must(err)
		own, err := ca.TLS()
		r.must(err)
		if name == "root" {
			own.Leaf.MaxPathLen, own.Leaf.MaxPathLenZero = 1, false
			root = own
		}
		der, err := x509.CreateCertificate(rand.Reader, own.Leaf, root.Leaf, own.Leaf.PublicKey, root.PrivateKey)
		r.must(err)
		cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
		pairs = append(pairs, pki.Pair{Cert: cert, Key: ca.Key})
	}
	issuer, err := certauth.ParseCA(pairs[1])
	r.must(err)
	return pairs[0].Cert, issuer
}

// writeInPlace leaves the file incomplete for long enough that the server reads it.
func (r *rotation) writeInPlace(path string, text []byte) {
	r.must(os.WriteFile(path, text[:len(text)*3/4], 0o600))
	e2e.Pause(r.t.Context(), 1200*time.Millisecond)
	r.must(os.WriteFile(path, text, 0o600))
}

// swapLink replaces the file by a symbolic link to a new one.
func (r *rotation) swapLink(path string, text []byte) {
	dir, err := os.MkdirTemp(filepath.Dir(path), "version")
	r.must(err)
	r.write(filepath.Join(dir, "file"), text)
	r.must(os.Symlink(filepath.Join(dir, "file"), path+".next"))
	r.must(os.Rename(path+".next", path))
}

// waitAccepted waits until each listener accepts a certificate, or rejects it. The listeners' own certificates must be
// valid under the clients' bundle.
func (r *rotation) waitAccepted(listeners []string, pair pki.Pair, want bool) {
	r.t.Helper()
	cert, err := pair.TLS()
	r.must(err)
	config, err := r.c.ClientFiles("").Load()
	r.must(err)
	config.NextProtos = []string{"h2", "http/1.1"}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
	for _, address := range listeners {
		cluster.Eventually(r.t, 20*time.Second, fmt.Sprint("acceptance at ", address, " to be ", want), func() error {
			conn, err := tls.Dial("tcp", address, config)
			if err != nil {
				return err
			}
			defer conn.Close()
			// In TLS 1.3, a rejection is an alert that follows the client's handshake.
			_ = conn.CloseWrite()
			_, err = io.Copy(io.Discard, conn)
			if (err == nil) != want {
				return errors.Join(errors.New("got the opposite"), err)
			}
			return nil
		})
	}
}
