package cluster

import (
	"crypto/tls"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc"
)

// Admin is the client name under which the harness calls a secure cluster.
const Admin = "admin"

// CertValidity is the validity period of the certificates that the harness issues.
const CertValidity = 24 * time.Hour

// NewSecure returns a cluster without servers, whose servers will use TLS with certificates from a new CA.
func NewSecure(t *testing.T) *Cluster {
	t.Helper()
	c := New(t)
	var err error
	c.CA, err = certauth.NewCA("test CA", 10*CertValidity)
	c.must(err)
	c.must(atomicfile.Write(c.CAFile(), c.CA.Cert, 0o600))
	return c
}

// StartSecure is StartNodes with TLS.
func StartSecure(t *testing.T, specs ...NodeSpec) *Cluster {
	t.Helper()
	return NewSecure(t).start(specs)
}

func (c *Cluster) must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// CAFile returns the path of the CA bundle that clients trust. Each server has its own copy.
func (c *Cluster) CAFile() string { return filepath.Join(c.Dir, "ca.crt") }

// IssueNode writes a new certificate from c.CA for the named server. It is valid for loopback and extraHosts.
func (c *Cluster) IssueNode(name string, extraHosts ...string) {
	c.T.Helper()
	pair, err := c.CA.IssueNode(name, append([]string{"127.0.0.1", "localhost"}, extraHosts...), CertValidity)
	c.must(err)
	c.must(certauth.WritePair(pair, filepath.Join(c.Dir, name, "node.crt"), filepath.Join(c.Dir, name, "node.key")))
}

// provision writes the TLS files of a new server and returns their settings.
func (c *Cluster) provision(name string) string {
	c.T.Helper()
	if c.CA == nil {
		return ""
	}
	c.IssueNode(name)
	c.must(atomicfile.Write(filepath.Join(c.Dir, name, "ca.crt"), c.CA.Cert, 0o600))
	return "tls: {cert_file: node.crt, key_file: node.key, ca_file: ca.crt}\n"
}

// IssueClient writes a new certificate from c.CA to the files of the named client.
func (c *Cluster) IssueClient(name string) {
	c.T.Helper()
	pair, err := c.CA.IssueClient(name, CertValidity)
	c.must(err)
	certFile, keyFile := c.clientPaths(name)
	c.must(certauth.WritePair(pair, certFile, keyFile))
}

func (c *Cluster) clientPaths(name string) (cert, key string) {
	base := filepath.Join(c.Dir, "client-"+url.PathEscape(name))
	return base + ".crt", base + ".key"
}

// ClientFiles returns the TLS files of the named client, and issues its certificate on first use. The client named ""
// has no certificate. The result is nil for a plaintext cluster.
func (c *Cluster) ClientFiles(name string) *mortise.TLSFiles {
	c.T.Helper()
	if c.CA == nil {
		return nil
	}
	files := &mortise.TLSFiles{CA: c.CAFile()}
	if name != "" {
		files.Cert, files.Key = c.clientPaths(name)
		if _, err := os.Stat(files.Cert); err != nil {
			c.IssueClient(name)
		}
	}
	return files
}

// ClientEnv returns the environment with which the CLI connects to c.GRPC as the named client.
func (c *Cluster) ClientEnv(name string) []string {
	c.T.Helper()
	env := []string{"MORTISE_ENDPOINTS=" + c.GRPC}
	if f := c.ClientFiles(name); f != nil {
		env = append(env, "MORTISE_CA_FILE="+f.CA, "MORTISE_CERT_FILE="+f.Cert, "MORTISE_KEY_FILE="+f.Key)
	}
	return env
}

func (c *Cluster) clientTLS(name string) *tls.Config {
	c.T.Helper()
	if c.CA == nil {
		return nil
	}
	config, err := c.ClientFiles(name).Load()
	c.must(err)
	return config
}

// DialAs returns a new gRPC connection of the named client. It is closed when the test ends.
func (c *Cluster) DialAs(name, addr string) *grpc.ClientConn {
	c.T.Helper()
	conn, err := rpc.DialGateway(addr, c.clientTLS(name))
	c.must(err)
	c.T.Cleanup(func() { conn.Close() })
	return conn
}

// HTTPClient returns an HTTP client that presents the named client's certificate. It does not reuse connections.
func (c *Cluster) HTTPClient(name string) *http.Client {
	c.T.Helper()
	return &http.Client{Transport: &http.Transport{TLSClientConfig: c.clientTLS(name), DisableKeepAlives: true}}
}

// URL returns the URL of a path at one of the cluster's HTTP addresses.
func (c *Cluster) URL(addr, path string) string {
	if c.CA == nil {
		return "http://" + addr + path
	}
	return "https://" + addr + path
}

// Get is like the function Get, and connects to a secure cluster as Admin.
func (c *Cluster) Get(addr, path string) (code int, body string, err error) {
	c.T.Helper()
	return get(*c.HTTPClient(Admin), c.URL(addr, path))
}
