package driver

import (
	"context"
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// FinalizeUpgrade raises the cluster version if all servers support it.
func (d *Driver) FinalizeUpgrade(
	ctx context.Context, q *placementv1.FinalizeUpgradeRequest,
) (*placementv1.FinalizeUpgradeResponse, error) {
	if _, _, err := d.begin(ctx, q.Actor, q.Reason); err != nil {
		return nil, err
	}
	st, err := d.env.ClusterStatus(ctx, nil)
	if err != nil {
		return nil, err
	}
	raises := q.Version > placement.VersionOf(st.Map)
	if blockers := placement.UpgradeBlockers(st, q.Version); raises && len(blockers) > 0 {
		return nil, status.Errorf(codes.FailedPrecondition, "cluster version %d cannot be finalized: %s",
			q.Version, strings.Join(blockers, "; "))
	}
	m, err := d.env.Propose(ctx, &placementv1.FinalizeUpgradeCommand{Version: q.Version, NextNodeId: st.Map.NextNodeId})
	if err != nil {
		return nil, err
	}
	if raises {
		d.recordAction(nil, 0, q.Actor, fmt.Sprintf("finalized the upgrade to cluster version %d", q.Version), q.Reason)
	}
	return &placementv1.FinalizeUpgradeResponse{MapGeneration: m.Generation}, nil
}
