package mortise

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/proto/pki"
	"google.golang.org/grpc/credentials"
)

// TLSFiles configures TLS from PEM files. The zero value verifies gateways against the system's CAs and presents no
// client certificate.
type TLSFiles struct {
	// CA holds the CAs that gateways' certificates must chain to. Default: the system's CAs.
	CA string
	// Cert holds the client's certificate, followed by any intermediate CAs, and Key its private key. Set both or
	// neither.
	Cert, Key string
	// ServerName is the name that gateways' certificates must have. Default: the host of each endpoint.
	ServerName string
}

// Load reads the files once, for example to configure an HTTP client. It fails if a file is unreadable or damaged, if
// the key does not match the certificate, or if the certificate has expired.
func (f TLSFiles) Load() (*tls.Config, error) {
	config := &tls.Config{ServerName: f.ServerName, MinVersion: tls.VersionTLS12}
	if f.CA != "" {
		text, err := pki.ReadFile(f.CA)
		if err != nil {
			return nil, err
		}
		certs, err := pki.ParseCertificates(text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.CA, err)
		}
		config.RootCAs = pki.NewPool(certs)
	}
	if (f.Cert == "") != (f.Key == "") {
		return nil, errors.New("a client certificate needs both a certificate file and a key file")
	}
	if f.Cert == "" {
		return config, nil
	}
	var pair pki.Pair
	var err error
	pair.Cert, err = pki.ReadFile(f.Cert)
	if err != nil {
		return nil, err
	}
	pair.Key, err = pki.ReadFile(f.Key)
	if err != nil {
		return nil, err
	}
	cert, _, err := pair.Parse(time.Now())
	if err != nil {
		return nil, fmt.Errorf("%s with %s: %w", f.Cert, f.Key, err)
	}
	// With Certificates, a certificate of an unknown CA would be withheld and the client would be anonymous.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
	return config, nil
}

// fileCredentials loads TLSFiles for every handshake, and falls back to the last valid version.
type fileCredentials struct {
	credentials.TransportCredentials // from the first version; provides the other methods

	files TLSFiles
	log   *slog.Logger
	valid atomic.Pointer[tls.Config]
}

func newFileCredentials(files TLSFiles, log *slog.Logger) (*fileCredentials, error) {
	config, err := files.Load()
	if err != nil {
		return nil, err
	}
	c := &fileCredentials{TransportCredentials: credentials.NewTLS(config), files: files, log: log}
	c.valid.Store(config)
	return c, nil
}

func (c *fileCredentials) ClientHandshake(
	ctx context.Context, authority string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	if config, err := c.files.Load(); err == nil {
		c.valid.Store(config)
	} else {
		c.log.Warn("mortise: TLS files were not reloaded; using the last valid version", "error", err)
	}
	return credentials.NewTLS(c.valid.Load()).ClientHandshake(ctx, authority, conn)
}

func (c *fileCredentials) Clone() credentials.TransportCredentials { return c }
