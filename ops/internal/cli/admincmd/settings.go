package admincmd

import (
	"context"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var settingsFlags = cli.ChangeFlags{Reason: cli.InHistory}

// A settingsEdit receives the current settings, which may be nil, and returns the sections to replace.
type settingsEdit func(current *placementv1.Settings) (*placementv1.Settings, error)

// settingsListing completes a command that shows a section of the settings.
func (a app) settingsListing(c *cobra.Command, show func(*placementv1.Settings) error) *cobra.Command {
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		m, err := a.Map(ctx)
		if err != nil {
			return err
		}
		return show(m.Settings)
	})
}

// changeSettings has the user confirm the described change, applies it and shows the result.
func (a app) changeSettings(
	ctx context.Context, plan string, show func(*placementv1.Settings) error, edit settingsEdit,
) error {
	if err := a.Confirm("this will %s", plan); err != nil {
		return err
	}
	r, err := a.updateSettings(ctx, false, edit)
	if err != nil {
		return err
	}
	return show(r.Settings)
}

// maxSettingsAttempts bounds the retries of an update that conflicts with other admins' updates.
const maxSettingsAttempts = 5

// updateSettings changes the cluster-wide settings by compare-and-set. It calls edit again after a concurrent change.
func (a app) updateSettings(
	ctx context.Context, dryRun bool, edit settingsEdit,
) (*placementv1.UpdateSettingsResponse, error) {
	for attempt := 1; ; attempt++ {
		m, err := a.Map(ctx)
		if err != nil {
			return nil, err
		}
		sections, err := edit(m.Settings)
		if err != nil {
			return nil, err
		}
		r, err := a.Driver.UpdateSettings(ctx, &placementv1.UpdateSettingsRequest{
			Settings: sections, ExpectedVersion: new(m.Settings.GetVersion()), DryRun: dryRun,
		})
		if status.Code(err) != codes.Aborted || attempt == maxSettingsAttempts {
			return r, err
		}
	}
}
