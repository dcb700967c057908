// Package certauth issues X.509 certificates for nodes and clients. It backs `mortise cert`; a cluster can use
// certificates from any other issuer instead.
//
// A node certificate is valid for both server and client authentication and carries [pki.PeerName]. A client
// certificate has neither property, so it is never accepted as a peer. All keys are ECDSA P-256.
package certauth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/proto/pki"
)

// backdate makes a new certificate valid on hosts whose clock is behind.
const backdate = time.Hour

// CA is a certificate authority. It is safe for concurrent use.
type CA struct {
	pki.Pair
	cert   *x509.Certificate
	signer crypto.Signer
}

// NewCA creates a self-signed CA that can sign only leaf certificates.
func NewCA(name string, validity time.Duration) (*CA, error) {
	pair, err := issue(nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, KeyUsage: x509.KeyUsageCertSign, IsCA: true, MaxPathLenZero: true,
	}, validity)
	if err != nil {
		return nil, err
	}
	return ParseCA(pair)
}

// ParseCA returns the CA that owns p.Key. p.Cert may also contain other CAs, as it does during a rotation.
func ParseCA(p pki.Pair) (*CA, error) {
	certs, err := pki.ParseCertificates(p.Cert)
	if err != nil {
		return nil, err
	}
	for _, c := range certs {
		own := pki.Pair{Cert: encode("CERTIFICATE", c.Raw), Key: p.Key}
		if parsed, err := own.TLS(); err == nil && c.IsCA {
			return &CA{own, c, parsed.PrivateKey.(crypto.Signer)}, nil
		}
	}
	return nil, errors.New("no CA certificate matches the private key")
}

// Pool returns a pool that trusts only this CA.
func (ca *CA) Pool() *x509.CertPool { return pki.NewPool([]*x509.Certificate{ca.cert}) }

// IssueNode issues a certificate for a node or gateway. hosts are the DNS names and IP addresses that clients dial.
// The certificate expires after validity, or with the CA if that is earlier.
func (ca *CA) IssueNode(name string, hosts []string, validity time.Duration) (pki.Pair, error) {
	t := leaf(name, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
	t.DNSNames = []string{pki.PeerName}
	for _, h := range hosts {
		switch ip := net.ParseIP(h); {
		case ip != nil:
			t.IPAddresses = append(t.IPAddresses, ip)
		case dnsName.MatchString(strings.TrimPrefix(h, "*.")):
			t.DNSNames = append(t.DNSNames, h)
		default:
			return pki.Pair{}, fmt.Errorf("a host must be a DNS name or an IP address, without a port, got %q", h)
		}
	}
	return issue(ca, t, validity)
}

// IssueClient issues a certificate whose only subject alternative name is name: a URI such as a SPIFFE ID, an email
// address, or a DNS name. It expires after validity, or with the CA if that is earlier.
func (ca *CA) IssueClient(name string, validity time.Duration) (pki.Pair, error) {
	t := leaf(name, x509.ExtKeyUsageClientAuth)
	switch uri, err := url.Parse(name); {
	case strings.EqualFold(name, pki.PeerName):
		return pki.Pair{}, fmt.Errorf("the name %s is reserved for nodes and gateways", pki.PeerName)
	case err == nil && uri.Scheme != "" && uri.Host != "":
		t.URIs = []*url.URL{uri}
	case email.MatchString(name):
		t.EmailAddresses = []string{name}
	case dnsName.MatchString(name):
		t.DNSNames = []string{name}
	default:
		return pki.Pair{}, fmt.Errorf("a client name must be a DNS name, an email address or a URI, got %q", name)
	}
	return issue(ca, t, validity)
}

var (
	dnsName = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)
	email   = regexp.MustCompile(`^[\w.+-]+@[\w-]+(\.[\w-]+)*$`)
)

func leaf(name string, usages ...x509.ExtKeyUsage) *x509.Certificate {
	const maxCommonName = 64 // RFC 5280, appendix A.1
	return &x509.Certificate{
		Subject:  pkix.Name{CommonName: name[:min(len(name), maxCommonName)]},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usages,
	}
}

// issue generates a key and signs the template, with that key if ca is nil.
func issue(ca *CA, template *x509.Certificate, validity time.Duration) (pki.Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return pki.Pair{}, err
	}
	now := time.Now()
	template.NotBefore, template.NotAfter = now.Add(min(validity, 0)-backdate), now.Add(validity)
	template.BasicConstraintsValid = true
	if ca == nil {
		ca = &CA{cert: template, signer: key}
	}
	if template.NotAfter.After(ca.cert.NotAfter) {
		template.NotAfter = ca.cert.NotAfter
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.signer)
	if err != nil {
		return pki.Pair{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return pki.Pair{Cert: encode("CERTIFICATE", cert), Key: encode("PRIVATE KEY", private)}, err
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// WritePair replaces each of the two files atomically. Only the owner can read the key.
func WritePair(p pki.Pair, certFile, keyFile string) error {
	if err := atomicfile.Write(keyFile, p.Key, 0o600); err != nil {
		return err
	}
	return atomicfile.Write(certFile, p.Cert, 0o644)
}
