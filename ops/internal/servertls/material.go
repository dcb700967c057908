package servertls

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/proto/pki"
)

// Files names the TLS material of a server. All fields are required.
type Files struct {
	// Cert holds the server's certificate, followed by any intermediate CAs. Key holds its private key.
	Cert, Key string
	// CA and ClientCA hold the CAs that are trusted for peers and for clients. They may be the same file.
	CA, ClientCA string
	// PeerNames lists DNS names and URIs. A peer's certificate has one of them as a subject alternative name.
	PeerNames []string
}

// Check reports whether the files are usable: a matching, unexpired pair that peers with the same Files accept.
func (f Files) Check() error {
	text, err := f.read()
	if err == nil {
		_, err = f.parse(text)
	}
	return err
}

// contents is the text of the files.
type contents struct{ cert, key, ca, clientCA string }

func (f Files) read() (contents, error) {
	var errs []error
	read := func(path string) string {
		b, err := pki.ReadFile(path)
		errs = append(errs, err)
		return string(b)
	}
	c := contents{read(f.Cert), read(f.Key), read(f.CA), read(f.ClientCA)}
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return contents{}, errs[i]
	}
	return c, nil
}

// material is one validated version of the files. It is immutable.
type material struct {
	text           contents
	cert           tls.Certificate
	key            policy.Hash
	expiring       *x509.Certificate // the first to expire in the certificate's chain
	hosts          []string          // the certificate's names and addresses, other than pki.PeerName
	peers, clients authorities
	peerNames      []string
}

func (f Files) parse(text contents) (*material, error) {
	m := &material{text: text, peerNames: f.PeerNames}
	cert, chain, err := pki.Pair{Cert: []byte(text.cert), Key: []byte(text.key)}.Parse(time.Now())
	if err != nil {
		return nil, fmt.Errorf("%s with %s: %w", f.Cert, f.Key, err)
	}
	m.cert, m.key, m.expiring = cert, policy.HashKey(chain[0]), firstToExpire(chain)
	m.hosts = slices.DeleteFunc(slices.Clone(chain[0].DNSNames), func(name string) bool { return name == pki.PeerName })
	for _, ip := range chain[0].IPAddresses {
		m.hosts = append(m.hosts, ip.String())
	}
	m.peers, err = parseAuthorities(text.ca)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.CA, err)
	}
	m.clients, err = parseAuthorities(text.clientCA)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.ClientCA, err)
	}
	// This rejects rotation steps in the wrong order, such as removing a CA that still signs the certificate.
	if _, err := m.verifyPeer(chain); err != nil {
		return nil, fmt.Errorf("%s is not a valid node certificate under %s: %w", f.Cert, f.CA, err)
	}
	return m, nil
}

// verifyPeer returns the root CA of a chain, leaf first, if it belongs to a node or gateway.
func (m *material) verifyPeer(chain []*x509.Certificate) (root *x509.Certificate, err error) {
	if len(chain) == 0 {
		return nil, errors.New("no certificate")
	}
	leaf := chain[0]
	// Names must match exactly. With hostname verification, a wildcard certificate could match a peer name.
	names := slices.Clone(leaf.DNSNames)
	for _, uri := range leaf.URIs {
		names = append(names, uri.String())
	}
	if !slices.ContainsFunc(m.peerNames, func(name string) bool { return slices.Contains(names, name) }) {
		return nil, fmt.Errorf("the certificate has none of the names in tls.peer_names (%s)",
			strings.Join(m.peerNames, ", "))
	}
	opts := x509.VerifyOptions{Roots: m.peers.pool, Intermediates: pki.NewPool(chain[1:])}
	// Verify accepts any one of several usages, so each needs its own call.
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		opts.KeyUsages = []x509.ExtKeyUsage{usage}
		verified, err := leaf.Verify(opts)
		if err != nil {
			return nil, err
		}
		root = rootOf(verified)
	}
	return root, nil
}

func rootOf(verified [][]*x509.Certificate) *x509.Certificate { return verified[0][len(verified[0])-1] }

// authorities is a bundle of trusted CAs.
type authorities struct {
	pool     *x509.CertPool
	keys     map[string]bool   // public keys, which stay the same when a CA's certificate is renewed
	names    []string          // the common name and the start of the key's hash, of each CA
	expiring *x509.Certificate // the first to expire
}

func parseAuthorities(text string) (authorities, error) {
	certs, err := pki.ParseCertificates([]byte(text))
	if err != nil {
		return authorities{}, err
	}
	a := authorities{pool: pki.NewPool(certs), keys: map[string]bool{}, expiring: firstToExpire(certs)}
	for _, c := range certs {
		a.keys[string(c.RawSubjectPublicKeyInfo)] = true
		a.names = append(a.names, fmt.Sprintf("%.64q (%s)", c.Subject.CommonName, policy.HashKey(c).Abbreviated()))
	}
	return a, nil
}

func (a authorities) trusts(root *x509.Certificate) bool {
	return a.keys[string(root.RawSubjectPublicKeyInfo)]
}

func firstToExpire(certs []*x509.Certificate) *x509.Certificate {
	return slices.MinFunc(certs, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
}
