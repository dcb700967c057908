package directory

import (
	"context"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
)

type busyPeer struct {
	nodev1.UnimplementedPeerServiceServer
}

func (busyPeer) Load(context.Context, *nodev1.LoadRequest) (*nodev1.LoadResponse, error) {
	r := &nodev1.LoadResponse{Node: 2}
	for id := range uint32(1000) {
		s := &nodev1.ShardLoadReport{Shard: id}
		for range 32 {
			s.HotNames = append(s.HotNames, &nodev1.HotName{Name: strings.Repeat("n", 200), Count: 1})
		}
		r.LedShards = append(r.LedShards, s)
	}
	return r, nil
}

// A load report above gRPC's default message size limit is accepted.
func TestLargeReport(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer()
	defer srv.Stop()
	nodev1.RegisterPeerServiceServer(srv, busyPeer{})
	go func() { _ = srv.Serve(lis) }()
	conns := NewPool(new(process.Process))
	defer conns.Close()
	r, err := nodev1.NewPeerServiceClient(conns.Conn(lis.Addr().String())).Load(t.Context(), &nodev1.LoadRequest{})
	if err != nil || len(r.LedShards) != 1000 {
		t.Errorf("%d shards, %v", len(r.GetLedShards()), err)
	}
}
