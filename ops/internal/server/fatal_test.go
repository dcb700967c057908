package server

import (
	"context"
	"errors"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A fatal error disconnects clients immediately, even if the process cannot exit.
func TestFatalErrorDisconnectsClients(t *testing.T) {
	s, cc := startOne(t)
	stream, err := lockv1.NewLockServiceClient(cc).Stream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	open := &lockv1.Call{Request: &lockv1.Call_Open{Open: &lockv1.OpenSessionRequest{Client: "c"}}}
	if err := stream.Send(&lockv1.StreamRequest{Calls: []*lockv1.Call{open}}); err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	dead := errors.New("disk stalled")
	s.fatal <- dead
	if err := s.Wait(t.Context()); !errors.Is(err, dead) {
		t.Fatalf("Wait: %v", err)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("stream: got %v, want Unavailable", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := lockv1.NewLockServiceClient(cc).Describe(ctx,
		&lockv1.DescribeRequest{Name: "x"}); status.Code(err) != codes.Unavailable {
		t.Errorf("later call: got %v, want Unavailable", err)
	}
}
