package cli

import (
	"context"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// maxSettingsAttempts bounds the retries of an update that conflicts with other admins' updates.
const maxSettingsAttempts = 5

// updateSettings changes the cluster-wide settings by compare-and-set.
// edit receives the current settings, which may be nil, and returns the sections to replace. It is called again after
// a concurrent change.
func (a *app) updateSettings(
	ctx context.Context, op, reason string, dryRun bool,
	edit func(current *placementv1.Settings) (*placementv1.Settings, error),
) (*placementv1.UpdateSettingsResponse, error) {
	for attempt := 1; ; attempt++ {
		m, err := a.placementMap(ctx, op)
		if err != nil {
			return nil, err
		}
		sections, err := edit(m.Settings)
		if err != nil {
			return nil, err
		}
		var conflict bool
		r, err := callPlacement(ctx, a, op, &placementv1.UpdateSettingsRequest{
			Settings: sections, ExpectedVersion: new(m.Settings.GetVersion()),
			Actor: currentUser(), Reason: reason, DryRun: dryRun,
		}, func(
			c placementv1.PlacementServiceClient, ctx context.Context, q *placementv1.UpdateSettingsRequest,
			_ ...grpc.CallOption,
		) (*placementv1.UpdateSettingsResponse, error) {
			r, err := c.UpdateSettings(ctx, q)
			conflict = status.Code(err) == codes.Aborted
			return r, err
		})
		if !conflict || attempt == maxSettingsAttempts {
			return r, err
		}
	}
}
