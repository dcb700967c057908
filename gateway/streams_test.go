package gateway

import (
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// The handler of a stream is also its writer, and must return although its client never reads.
func TestBlockedSendIsAborted(t *testing.T) {
	g, _ := start(t)
	cc, err := grpc.NewClient(g.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10))
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	stream, err := lockv1.NewLockServiceClient(cc).Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	acquireOnStream(t, stream, "a")
	invalid := &lockv1.SessionRequest{Calls: slices.Repeat([]*lockv1.Call{acquireCall(2, "")}, 1000)}
	for range 8 { // the rejections exceed gRPC's windows, but not the limits of the backlog
		if err := stream.Send(invalid); err != nil {
			t.Fatal(err)
		}
	}
	sweeps, deadline := time.Tick(50*time.Millisecond), time.After(writeTimeout)
	for g.clients.count() > 0 {
		select {
		case <-sweeps:
			g.clients.sweep()
		case <-deadline:
			t.Fatal("the handler has not returned")
		}
	}
}
