package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/proto/textfile"
)

// ErrNotPath means that the content of a file was given in place of its path.
var ErrNotPath = errors.New("expected the path of a file")

var errNotText = errors.New("the file is not UTF-8 text; convert DER to PEM, or UTF-16 to UTF-8")

// ReadFile reads a text file of at most 1 MiB.
func ReadFile(path string) ([]byte, error) {
	if strings.Contains(path, "-----BEGIN") { // the error of Open would repeat a private key
		return nil, fmt.Errorf("%w, got PEM text", ErrNotPath)
	}
	text, err := textfile.ReadFile(path, textfile.MaxFile)
	// A bundle has the byte order marks of the files that it was concatenated from.
	return bytes.ReplaceAll(text, []byte("\ufeff-----BEGIN"), []byte("-----BEGIN")), err
}

// ParseCertificates returns the certificates in a PEM file; there must be at least one. Unlike the standard library,
// it rejects a damaged or truncated block, which would otherwise remove a CA from a bundle unnoticed.
func ParseCertificates(text []byte) ([]*x509.Certificate, error) {
	var certs []*x509.Certificate
	blocks := 0
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks++
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("PEM block %d: %w", blocks, err)
		}
		certs = append(certs, c)
	}
	switch {
	case blocks != bytes.Count(text, []byte("-----BEGIN")):
		return nil, errors.New("a PEM block is truncated or damaged, or its BEGIN or END does not start a line")
	case blocks == 0 && textfile.Check(text) != nil:
		return nil, fmt.Errorf("no PEM certificate found: %w", errNotText)
	case len(certs) == 0:
		return nil, errors.New("no PEM certificate found")
	}
	return certs, nil
}

// NewPool returns a pool of the given certificates.
func NewPool(certs []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certs {
		pool.AddCert(c)
	}
	return pool
}

// Parse returns the pair for use in a handshake, and its parsed chain, leaf first. It fails if the key does not
// match the certificate, or if the certificate is not valid at the given time. Errors never contain the key.
func (p Pair) Parse(now time.Time) (tls.Certificate, []*x509.Certificate, error) {
	chain, err := ParseCertificates(p.Cert)
	if err != nil {
		return tls.Certificate{}, nil, err
	}
	cert, err := p.TLS()
	switch leaf := chain[0]; {
	case err != nil && !bytes.Contains(p.Key, []byte("-----BEGIN")) && textfile.Check(p.Key) != nil:
		err = fmt.Errorf("no PEM key found: %w", errNotText)
	case err != nil:
	case now.After(leaf.NotAfter):
		err = fmt.Errorf("the certificate expired at %s", leaf.NotAfter.Format(time.RFC3339))
	case now.Before(leaf.NotBefore):
		err = fmt.Errorf("the certificate is not valid before %s", leaf.NotBefore.Format(time.RFC3339))
	}
	return cert, chain, err
}
