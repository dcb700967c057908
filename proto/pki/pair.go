// Package pki reads and strictly parses certificates and keys in PEM, for clients and servers alike.
package pki

import "crypto/tls"

// PeerName is the DNS name that marks a certificate as that of a node or gateway. It is never resolved.
const PeerName = "peer.mortise.internal"

// Pair is a certificate and its private key, both in PEM.
type Pair struct{ Cert, Key []byte }

// TLS parses the pair without checking its validity period.
func (p Pair) TLS() (tls.Certificate, error) { return tls.X509KeyPair(p.Cert, p.Key) }
