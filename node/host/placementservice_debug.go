package host

import (
	"context"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// GetDebugFiles implements PlacementService.
func (a *placementService) GetDebugFiles(
	ctx context.Context, q *placementv1.GetDebugFilesRequest,
) (*placementv1.GetDebugFilesResponse, error) {
	self, m := a.member(), a.maps.get()
	if self == nil || m == nil {
		return nil, a.peers.noClusterError()
	}
	if q.Node == uint64(self.node) {
		return &placementv1.GetDebugFilesResponse{Files: a.proc.cfg.DebugFiles()}, nil
	}
	to := placement.NodeByID(m, q.Node)
	if to == nil || isForwarded(ctx) {
		return nil, status.Errorf(codes.NotFound, "node: node %d was not found", q.Node)
	}
	r, err := placementv1.NewPlacementServiceClient(a.peers.conn(to)).GetDebugFiles(markForwarded(ctx), q)
	if status.Code(err) == codes.Unavailable { // that code would make the gateway retry through every other node
		err = status.Errorf(codes.FailedPrecondition, "node %s does not respond: %s",
			to.Name, status.Convert(err).Message())
	}
	return r, err
}
