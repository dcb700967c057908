package driver

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// UpdateSettings replaces sections of the cluster-wide settings.
func (d *Driver) UpdateSettings(
	ctx context.Context, q *placementv1.UpdateSettingsRequest,
) (*placementv1.UpdateSettingsResponse, error) {
	if err := checkActor(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	c := placement.UpdateSettings{Sections: q.Settings, ExpectedVersion: q.ExpectedVersion}
	before, _ := d.env.Map()
	after, err := placement.Preview(before, c)
	switch {
	case errors.Is(err, placement.ErrSettingsChanged):
		return nil, status.Error(codes.Aborted, err.Error())
	case err != nil:
		return nil, status.Error(codes.InvalidArgument, err.Error())
	case q.DryRun:
		return &placementv1.UpdateSettingsResponse{Settings: after.Settings, MapGeneration: before.Generation}, nil
	}
	if after, err = d.env.Propose(ctx, c); err != nil {
		return nil, err
	}
	if after.Settings.GetVersion() != before.Settings.GetVersion() {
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
