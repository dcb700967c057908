package servertls

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/proto/pki"
)

// dialPeer returns a ready connection to a server that presents the pair, and that never closes the connection.
func dialPeer(ctx context.Context, t *testing.T, s *Source, pair pki.Pair) *grpc.ClientConn {
	lis := must(new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0"))
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(presenting(pair))))
	go func() { _ = server.Serve(lis) }()
	t.Cleanup(server.Stop)
	options := rpc.NodeOptions{TLS: s.PeerDialer(), OnTLS: s.TrackDialed, AckTimeout: time.Minute}
	conn := must(rpc.DialNode(lis.Addr().String(), options))
	t.Cleanup(func() { _ = conn.Close() })
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if !conn.WaitForStateChange(ctx, state) {
			t.Fatalf("the connection is still %v", state)
		}
	}
	return conn
}

func TestConnectionToRevokedPeerIsClosed(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	ca := newCA("peers")
	s, leaked := open(t, ca, ca.Cert), nodeOf(ca, time.Hour)
	doomed, kept := dialPeer(ctx, t, s, leaked), dialPeer(ctx, t, s, nodeOf(ca, time.Hour))
	key := policy.HashKey(must(pki.ParseCertificates(leaked.Cert))[0])
	s.SetPolicy(&placementv1.Policy{Revoked: &placementv1.Revoked{Keys: []string{key.String()}}})
	must(s.Reload())
	if !doomed.WaitForStateChange(ctx, connectivity.Ready) || kept.GetState() != connectivity.Ready {
		t.Errorf("the connection to the revoked peer is %v, and the other is %v", doomed.GetState(), kept.GetState())
	}
}
