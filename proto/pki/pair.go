// Package pki reads, writes and strictly parses certificates and keys in PEM, for clients and servers alike.
package pki

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// PeerName is the DNS name that marks a certificate as that of a node or gateway. It is never resolved.
const PeerName = "peer.mortise.internal"

// Pair is a certificate and its private key, both in PEM.
type Pair struct{ Cert, Key []byte }

// TLS parses the pair without checking its validity period.
func (p Pair) TLS() (tls.Certificate, error) { return tls.X509KeyPair(p.Cert, p.Key) }

// Write replaces each of the two files atomically. Only the owner can read the key.
func (p Pair) Write(certFile, keyFile string) error {
	if err := WriteFile(keyFile, p.Key, 0o600); err != nil {
		return err
	}
	return WriteFile(certFile, p.Cert, 0o644)
}

// WriteFile replaces a file durably and by renaming, so that a process that polls it never reads a partial write.
func WriteFile(path string, data []byte, mode os.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(data)
	if err := errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err == nil {
		err = errors.Join(dir.Sync(), dir.Close())
	}
	// The file has been replaced. A write-only directory cannot be opened, and some file systems sync no directory.
	if errors.Is(err, os.ErrPermission) || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINVAL) {
		return nil
	}
	return err
}
