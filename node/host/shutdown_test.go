package host

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// startingPeer fails its first calls of ReportExit.
type startingPeer struct {
	nodev1.PeerServiceClient
	errs  []error
	calls int
}

func (p *startingPeer) ReportExit(
	context.Context, *nodev1.ReportExitRequest, ...grpc.CallOption,
) (*nodev1.ReportExitResponse, error) {
	p.calls++
	return nil, p.errs[p.calls-1]
}

func TestExitIsReportedToStartingPeer(t *testing.T) {
	for _, errs := range [][]error{{errNoCluster, errNoCluster, nil}, {errStopping}} {
		p := &startingPeer{errs: errs}
		sendExit(t.Context(), p, &nodev1.ReportExitRequest{})
		if p.calls != len(errs) {
			t.Errorf("responses %v: got %d calls", errs, p.calls)
		}
	}
}
