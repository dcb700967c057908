package host

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/peerservice"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/rollback"
	"github.com/mortise-lock/mortise/node/internal/storage"
)

func TestStartingNodeRecordsExit(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	cluster, running := c.init(1).ClusterId, c.nodes[0]
	tooLong := strings.Repeat("x", directory.MaxExitReason+1)
	for name, tc := range map[string]struct {
		request *nodev1.ReportExitRequest
		want    string
	}{
		"member":        {&nodev1.ReportExitRequest{ClusterId: cluster, Node: 1, Reason: "x"}, "x"},
		"other cluster": {&nodev1.ReportExitRequest{ClusterId: "other", Node: 1, Reason: "x"}, ""},
		"unknown node":  {&nodev1.ReportExitRequest{ClusterId: cluster, Node: 9, Reason: "x"}, ""},
		"long reason": {
			&nodev1.ReportExitRequest{ClusterId: cluster, Node: 1, Reason: tooLong}, "",
		},
	} {
		// A starting node has its identity and its log store, but neither a current map nor replicas.
		maps := storage.NewMaps(&running.storage)
		s := &peerservice.Service{Maps: maps, Witness: rollback.NewWitness(&running.storage, maps, nil)}
		if err := s.Witness.Begin(); err != nil {
			t.Fatal(err)
		}
		_, err := s.ReportExit(t.Context(), tc.request)
		if got := s.Witness.ExitReason(tc.request.Node); got != tc.want {
			t.Errorf("%s: recorded %q with error %v, want %q", name, got, err, tc.want)
		}
	}
}

// Stopping the gRPC server does not affect the stream of the node's own gateway.
func TestFatalErrorEndsLocalStreams(t *testing.T) {
	c := newTestCluster(t, 1)
	c.init(1)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	s := c.nodes[0].Exchange(ctx)
	f, err := s.Recv()
	if len(f.GetLeaders()) == 0 {
		t.Fatalf("first frame: %v, %v; want leader hints", f, err)
	}
	c.nodes[0].fatal(errors.New("test"))
	<-c.fatal
	for err == nil {
		_, err = s.Recv()
	}
	_, next := c.nodes[0].Exchange(ctx).Recv()
	if !errors.Is(err, process.ErrStopping) || !errors.Is(next, process.ErrStopping) {
		t.Errorf("the open stream ended with %v and a new one with %v; want %v", err, next, process.ErrStopping)
	}
}
