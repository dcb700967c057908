package rpc

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

func TestMain(m *testing.M) {
	os.Setenv("HTTPS_PROXY", "http://127.0.0.1:1") // read once per process
	os.Exit(m.Run())
}

func serve(t *testing.T, address string) (s *grpc.Server, port string) {
	t.Helper()
	lis, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	s = grpc.NewServer()
	healthpb.RegisterHealthServer(s, health.NewServer())
	go s.Serve(lis)
	t.Cleanup(s.Stop)
	_, port, _ = net.SplitHostPort(lis.Addr().String())
	return s, port
}

// connect returns a function that fails the test unless a call succeeds sooner than gRPC's own DNS resolver would
// repeat a lookup.
func connect(t *testing.T, address string, lookup lookupFunc) (check func()) {
	t.Helper()
	cc, err := newClient(address, NodeOptions{AckTimeout: time.Minute}, lookup)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cc.Close() })
	return func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		for {
			_, err := healthpb.NewHealthClient(cc).Check(ctx, &healthpb.HealthCheckRequest{}, grpc.WaitForReady(true))
			if err == nil {
				return
			}
			if ctx.Err() != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestIgnoresProxy(t *testing.T) {
	_, port := serve(t, "127.0.0.1:0")
	// 0.0.0.0 reaches this host but, unlike 127.0.0.1, is not exempt from proxying.
	connect(t, "0.0.0.0:"+port, net.DefaultResolver.LookupHost)()
}

func TestFollowsNameToNewIP(t *testing.T) {
	t.Parallel()
	var lookups atomic.Int32
	first, port := serve(t, "127.0.0.2:0")
	serve(t, "127.0.0.3:"+port)
	check := connect(t, "n1.test:"+port, func(context.Context, string) ([]string, error) {
		switch lookups.Add(1) {
		case 1:
			return nil, errors.New("no such host")
		case 2, 3: // the third result is stale
			return []string{"127.0.0.2"}, nil
		}
		return []string{"127.0.0.3"}, nil
	})
	check()
	first.Stop()
	check()
}

func TestReconnectsWhileDNSIsDown(t *testing.T) {
	t.Parallel()
	var lookups atomic.Int32
	failed := make(chan struct{})
	first, port := serve(t, "127.0.0.4:0")
	check := connect(t, "n1.test:"+port, func(context.Context, string) ([]string, error) {
		switch lookups.Add(1) {
		case 1:
			return []string{"127.0.0.4"}, nil
		case 3:
			close(failed)
		}
		return nil, errors.New("server failure")
	})
	check()
	first.Stop()
	<-failed
	serve(t, "127.0.0.4:"+port)
	check()
}

func TestLookupSlowerThanConnectTimeout(t *testing.T) {
	t.Parallel()
	_, port := serve(t, "127.0.0.1:0")
	connect(t, "n1.test:"+port, func(ctx context.Context, _ string) ([]string, error) {
		<-time.After(ConnectTimeout + 200*time.Millisecond)
		return []string{"127.0.0.1"}, ctx.Err()
	})()
}
