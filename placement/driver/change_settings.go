package driver

import (
	"context"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/protobuf/proto"
)

// ChangeSettings adds, replaces and removes single settings.
func (d *Driver) ChangeSettings(
	ctx context.Context, q *placementv1.ChangeSettingsRequest,
) (*placementv1.ChangeSettingsResponse, error) {
	m, _, err := d.begin(ctx, q.Actor, q.Reason)
	if err != nil {
		return nil, err
	}
	if q.DryRun || proto.Size(q) > placement.MaxSettingsUpdateBytes { // the preview names the limit
		if r, err := d.previewSettings(ctx, m, q); err != nil || q.DryRun {
			return r, err
		}
	}
	// Only the state machine decides, because m may lack a change that the caller has seen.
	after, err := d.env.Propose(ctx, q)
	if err != nil {
		return nil, err
	}
	r, c := settingsResponse(after), RequestOf(ctx).ChangeOf(after)
	if c != nil {
		r.Changed, r.Revision = true, c.Generation
	}
	if c.GetGeneration() > m.Generation {
		d.recordAction(nil, 0, q.Actor, describeChange(c), q.Reason)
		d.Wake()
	}
	return r, nil
}

func settingsResponse(m *placementv1.Map) *placementv1.ChangeSettingsResponse {
	return &placementv1.ChangeSettingsResponse{
		MapGeneration: m.Generation, Revision: placement.Revision(m), SettingsVersion: m.Settings.GetVersion(),
		LimitsGeneration: m.LimitsGeneration,
	}
}

func (d *Driver) previewSettings(
	ctx context.Context, m *placementv1.Map, q *placementv1.ChangeSettingsRequest,
) (*placementv1.ChangeSettingsResponse, error) {
	if err := placement.CheckProposal(m, q); err != nil {
		return nil, ErrorOf(err)
	}
	next, err := placement.Preview(m, q)
	if err != nil {
		return nil, ErrorOf(err)
	}
	r := settingsResponse(m)
	r.Changed = next != m
	if q.DryRun && !slices.Equal(m.Pins, next.Pins) {
		r.Moves = d.previewMoves(ctx, m, next, placement.NewlyMisplaced(m, next))
	}
	return r, nil
}

// describeChange names no setting, because placement events are visible to all who may read the cluster's status.
func describeChange(c *placementv1.SettingsChange) string {
	if len(c.Undo) == 1 {
		return fmt.Sprintf("changed a setting in revision %d", c.Generation)
	}
	return fmt.Sprintf("changed %d settings in revision %d", len(c.Undo), c.Generation)
}
