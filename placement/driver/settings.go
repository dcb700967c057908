package driver

import (
	"context"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// UpdateSettings replaces sections of the cluster-wide settings.
func (d *Driver) UpdateSettings(
	ctx context.Context, q *placementv1.UpdateSettingsRequest,
) (*placementv1.UpdateSettingsResponse, error) {
	before, earlier, err := d.begin(ctx, q.Actor, q.Reason)
	if err != nil {
		return nil, err
	}
	if earlier != nil {
		return &placementv1.UpdateSettingsResponse{Settings: before.Settings, MapGeneration: before.Generation}, nil
	}
	if err := placement.CheckProposal(before, q); err != nil {
		return nil, ErrorOf(err)
	}
	after, err := placement.Preview(before, q)
	switch {
	case err != nil:
		return nil, ErrorOf(err)
	case q.DryRun:
		return &placementv1.UpdateSettingsResponse{Settings: after.Settings, MapGeneration: before.Generation}, nil
	}
	if after, err = d.env.Propose(ctx, q); err != nil {
		return nil, err
	}
	switch was, is := placement.PausedBy(before), placement.PausedBy(after); {
	case was != is && is != "":
		d.recordAction(nil, 0, is, "paused the balancer", after.Settings.Balance.PauseReason)
	case was != is:
		d.recordAction(nil, 0, q.Actor, "resumed the balancer", "")
	case after.Settings.GetVersion() != before.Settings.GetVersion():
		d.recordAction(nil, 0, q.Actor, "changed the settings of "+sectionNames(q.Settings), q.Reason)
	}
	return &placementv1.UpdateSettingsResponse{Settings: after.Settings, MapGeneration: after.Generation}, nil
}

// sectionNames lists the sections that are set in s.
func sectionNames(s *placementv1.Settings) string {
	var names []string
	for field := range s.ProtoReflect().Range {
		if field.Message() != nil {
			names = append(names, string(field.Name()))
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
