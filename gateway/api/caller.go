package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// Caller identifies the client of a request.
type Caller struct {
	// Addr is the peer's IP address. It is the zero value if the request did not arrive over TCP.
	Addr netip.Addr
	// Credential is the input of authentication, which clears it and sets Identity.
	Credential Credential
	// Identity is the name of the caller's entry in the access policy. It is empty if the cluster has no access
	// control, and does not change during a stream.
	Identity string
	// Refreshes is set if the client of a stream answers Frame.WantCredential. Other clients must not get that request.
	Refreshes bool
}

// Credential is the proof of identity that a client presented. The zero value means none.
type Credential struct {
	// Certificate is the client certificate, if the TLS handshake verified one.
	Certificate *x509.Certificate
	// Authorization is the unverified Authorization header, with repeated values joined by commas. It must not be
	// logged.
	Authorization string
}

// GRPCCaller returns the caller of the gRPC request that ctx belongs to.
func GRPCCaller(ctx context.Context) Caller {
	var c Caller
	c.Credential.Authorization = strings.Join(metadata.ValueFromIncomingContext(ctx, "authorization"), ",")
	c.Refreshes = slices.Contains(metadata.ValueFromIncomingContext(ctx, lockv1.RefreshCredentialHeader), "true")
	if p, ok := peer.FromContext(ctx); ok {
		if tcp, ok := p.Addr.(*net.TCPAddr); ok {
			c.Addr = hostOf(tcp.AddrPort())
		}
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			c.Credential.Certificate = verifiedLeaf(&info.State)
		}
	}
	return c
}

// HTTPCaller returns the caller of an HTTP request. Forwarding headers are ignored, since clients can forge them.
func HTTPCaller(r *http.Request) Caller {
	remote, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero value on error
	authorization := strings.Join(r.Header.Values("Authorization"), ",")
	if strings.TrimSpace(authorization) == "Bearer" {
		authorization = "" // clients that are generated from OpenAPI send this if they have no token
	}
	return Caller{
		Addr: hostOf(remote), Credential: Credential{Certificate: verifiedLeaf(r.TLS), Authorization: authorization},
		Refreshes: r.Header.Get(lockv1.RefreshCredentialHeader) == "true",
	}
}

func hostOf(remote netip.AddrPort) netip.Addr { return remote.Addr().Unmap().WithZone("") }

func verifiedLeaf(s *tls.ConnectionState) *x509.Certificate {
	if s == nil || len(s.VerifiedChains) == 0 {
		return nil
	}
	return s.VerifiedChains[0][0]
}

// String returns the actor that is recorded for a forced release or revocation: the identity, or without one the
// address. It is never empty.
func (c Caller) String() string {
	switch {
	case c.Identity != "":
		return c.Identity
	case c.Addr.IsValid():
		return c.Addr.String()
	}
	return "local"
}
