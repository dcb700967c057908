package cli

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// TestTryReachesEachAddress gives a host name two gateways, of which the first connects but cannot serve.
func TestTryReachesEachAddress(t *testing.T) {
	cutOff := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return status.Error(codes.Unavailable, "no leader")
	}))
	working := grpc.NewServer()
	healthpb.RegisterHealthServer(working, health.NewServer())
	ips, port := []netip.Addr{netip.MustParseAddr("127.85.0.1"), netip.MustParseAddr("127.85.0.2")}, "0"
	for i, server := range []*grpc.Server{cutOff, working} {
		l, err := net.Listen("tcp", net.JoinHostPort(ips[i].String(), port))
		if err != nil {
			t.Fatal(err)
		}
		_, port, _ = net.SplitHostPort(l.Addr().String())
		go server.Serve(l)
		defer server.Stop()
	}
	lookupIP = func(context.Context, string, string) ([]netip.Addr, error) { return ips, nil }
	defer func() { lookupIP = net.DefaultResolver.LookupNetIP }()

	a := &App{Env: new(Env)}
	a.Endpoints, a.Timeout = []string{"localhost:" + port}, time.Minute
	check := func(ctx context.Context, cc *grpc.ClientConn) error {
		_, err := healthpb.NewHealthClient(cc).Check(ctx, &healthpb.HealthCheckRequest{})
		return err
	}
	// On a busy machine, the other address can win the race of a connection.
	for start := time.Now(); a.Try(t.Context(), check) != nil; {
		if time.Since(start) > a.Timeout {
			t.Fatal("no call has reached the second gateway")
		}
	}
}
