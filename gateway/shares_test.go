package gateway

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

func from(ip string, port int) context.Context {
	return peer.NewContext(context.Background(), &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP(ip), Port: port}})
}

// TestOneAddressLeavesRoom: a host takes its share and no more, over any number
// of connections, and gets it back as it lets go.
func TestOneAddressLeavesRoom(t *testing.T) {
	s := newShares(core.Limits{Streams: 10, Calls: 4}, 50)
	var dones []func()
	for port := range 5 {
		done, err := s.stream(from("10.0.0.1", port))
		if err != nil {
			t.Fatal(err)
		}
		dones = append(dones, done)
	}
	// The same address, as IPv6 writes it.
	done, err := s.stream(from("::ffff:10.0.0.1", 99))
	if status.Code(err) != codes.ResourceExhausted {
		t.Fatalf("a sixth of five streams: %v", err)
	}
	done() // of a rejection; gives nothing back
	if d, ok := status.Convert(err).Details()[0].(*lockv1.ErrorDetail); !ok || d.LimitName != "streams_per_address" || d.LimitValue != 5 {
		t.Errorf("the rejection doesn't tell the limit: %v", status.Convert(err).Details())
	}
	if _, err := s.stream(from("10.0.0.1", 0)); err == nil {
		t.Error("a rejected stream gave something back")
	}
	if _, err := s.stream(from("10.0.0.2", 0)); err != nil {
		t.Errorf("another address: %v", err)
	}
	call, err := s.call(from("10.0.0.1", 0), nil)
	if err != nil {
		t.Errorf("calls are counted apart: %v", err)
	}
	call()
	for _, d := range dones {
		d()
	}
	if _, ok := s.by[address(t, from("10.0.0.1", 0))]; ok {
		t.Error("an address that uses nothing is remembered")
	}
	for range 100 {
		if _, err := s.call(context.Background(), nil); err != nil {
			t.Fatal("calls within this process have no address and no share")
		}
	}
}

func address(t *testing.T, ctx context.Context) netip.Addr {
	t.Helper()
	a, ok := addressOf(ctx)
	if !ok {
		t.Fatal("no address")
	}
	return a
}

// TestHTTPCallersHaveAddresses: calls over HTTP count like those over gRPC.
func TestHTTPCallersHaveAddresses(t *testing.T) {
	var got string
	h := withPeer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if a, ok := addressOf(r.Context()); ok {
			got = a.String()
		}
	}))
	srv := httptest.NewServer(h)
	defer srv.Close()
	resp, err := http.Get(srv.URL)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if got != "127.0.0.1" {
		t.Errorf("the handler sees %q", got)
	}
}

func TestAddressShareReservesKeepAlives(t *testing.T) {
	s, ctx := newShares(core.Limits{Calls: 20}, 50), from("10.0.0.1", 0)
	for i := range 10 {
		if _, err := s.call(ctx, &lockv1.AcquireRequest{}); (err == nil) != (i < 9) {
			t.Errorf("acquire %d: %v", i, err)
		}
	}
	if _, err := s.call(ctx, &lockv1.KeepAliveRequest{}); err != nil {
		t.Error(err)
	}
}
