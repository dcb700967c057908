package placementservice

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/placement"
)

// GetDebugFiles implements PlacementService.
func (a *Service) GetDebugFiles(
	ctx context.Context, q *placementv1.GetDebugFilesRequest,
) (*placementv1.GetDebugFilesResponse, error) {
	self, m := a.Member(), a.Maps.Get()
	if self == nil || m == nil {
		return nil, a.Peers.NoClusterError()
	}
	if q.Node == uint64(self.Node) {
		return &placementv1.GetDebugFilesResponse{Files: a.Proc.Config.DebugFiles()}, nil
	}
	to := placement.NodeByID(m, q.Node)
	if to == nil || directory.IsForwarded(ctx) {
		return nil, status.Errorf(codes.NotFound, "node: node %d was not found", q.Node)
	}
	r, err := placementv1.NewPlacementServiceClient(a.Peers.Conn(to)).GetDebugFiles(directory.MarkForwarded(ctx), q)
	if status.Code(err) == codes.Unavailable { // that code would make the gateway retry through every other node
		err = status.Errorf(codes.FailedPrecondition, "node %s does not respond: %s", to.Name, rpc.Cause(err))
	}
	return r, err
}
