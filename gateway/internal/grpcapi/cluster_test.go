package grpcapi

import (
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func TestExpectedCluster(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		for id, want := range map[string]codes.Code{
			fakenode.ClusterID: codes.OK, strings.Repeat("f", 32): codes.FailedPrecondition,
			"": codes.InvalidArgument, "eu": codes.InvalidArgument,
		} {
			ctx := metadata.AppendToOutgoingContext(t.Context(), lockv1.ClusterIDHeader, id)
			var unaryHeader metadata.MD
			_, err := s.locks.Describe(ctx, &lockv1.DescribeRequest{Name: "x"}, grpc.Header(&unaryHeader))
			if status.Code(err) != want {
				t.Errorf("Describe expecting %q: %v, want %v", id, err, want)
			}
			stream := s.open(ctx, &lockv1.OpenSessionRequest{Client: "c"})
			if _, err := stream.Recv(); status.Code(err) != want {
				t.Errorf("Stream expecting %q: %v, want %v", id, err, want)
			}
			streamHeader, _ := stream.Header()
			for _, header := range []metadata.MD{unaryHeader, streamHeader} {
				if want == codes.OK && !slices.Equal(header.Get(lockv1.ClusterIDHeader), []string{id}) {
					t.Errorf("got the header %v", header)
				}
			}
		}
	})
}

// The client could not learn the cluster's ID later.
func TestStreamNeedsClusterID(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		s.clusterID.Store(new(""))
		if _, err := s.open(t.Context()).Recv(); reason.FromError(err) != reason.NoMap {
			t.Errorf("got %v, want NO_MAP", err)
		}
	})
}
