package placementservice

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// ExportCluster implements PlacementService.
func (a *Service) ExportCluster(
	ctx context.Context, _ *placementv1.ExportClusterRequest,
) (*placementv1.ExportClusterResponse, error) {
	latest, err := a.GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	if err != nil {
		return nil, err
	}
	m := latest.Map
	if latest.PossiblyStale {
		m = a.Peers.NewestMap(m)
	}
	if err := placement.CheckVersion(m); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &placementv1.ExportClusterResponse{
		Export: placement.Export(m, a.SampleNodes(ctx, m), time.Now()), PossiblyStale: latest.PossiblyStale,
	}, nil
}
