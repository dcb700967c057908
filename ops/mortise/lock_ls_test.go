package main

import (
	"context"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	grpcpeer "google.golang.org/grpc/peer"
)

// pagingGateway lists a lock on each page, and records the connections of the calls.
type pagingGateway struct {
	lockv1.UnimplementedLockServiceServer
	listener     *cuttingListener
	pages, cutAt int // the first call for the page cutAt loses its connection

	mu          sync.Mutex
	connections map[string]bool
}

func (g *pagingGateway) List(ctx context.Context, q *lockv1.ListRequest) (*lockv1.ListResponse, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	client, _ := grpcpeer.FromContext(ctx)
	g.connections[client.Addr.String()] = true
	page, _ := strconv.Atoi(q.PageToken)
	if page == g.cutAt {
		g.cutAt = -1
		g.listener.last.Load().(net.Conn).Close()
	}
	r := &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{{Name: "lock-" + strconv.Itoa(page)}}}
	if page+1 < g.pages {
		r.NextPageToken = strconv.Itoa(page + 1)
	}
	return r, nil
}

// The pages of a listing share a connection, and continue on a new connection if it breaks.
func TestPagesShareAConnection(t *testing.T) {
	for cutAt, want := range map[int]int{-1: 1, 2: 2} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		g := &pagingGateway{listener: &cuttingListener{Listener: l}, pages: 5, cutAt: cutAt}
		g.connections = map[string]bool{}
		server := grpc.NewServer(grpc.WaitForHandlers(true))
		lockv1.RegisterLockServiceServer(server, g)
		go server.Serve(g.listener)
		s := run(t, nil, "lock", "ls", "--endpoints", l.Addr().String())
		server.Stop()
		if s.err != nil || strings.Count(s.out, "lock-") != g.pages || len(g.connections) != want {
			t.Errorf("cut at %d: %d connections, want %d; error %v:\n%s", cutAt, len(g.connections), want, s.err, s.out)
		}
	}
}
