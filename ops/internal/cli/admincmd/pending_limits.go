package admincmd

import (
	"context"
	"errors"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
)

// errLimitsPending is wrapped by the error of a change that is stored, but that a shard has not confirmed.
var errLimitsPending = errors.New("a shard applies the change when it has a leader again")

// checkPending returns the error for the shards that have not confirmed the limits of a revision, or nil.
func (a app) checkPending(revision teamfile.Revision, shards []uint32) error {
	if len(shards) == 0 {
		return nil
	}
	return cli.Errorf(cli.Unreachable, "mortise cluster status", "%s: revision %v: %s; %w", a.Op, revision,
		limit.DescribePending(slices.Compact(slices.Sorted(slices.Values(shards)))), errLimitsPending)
}

// confirmEarlierLimits waits for the shards if a command has nothing to change, because it may repeat a run that has
// reported pending shards. It fails only if the newest change was of the limits, so that the loss of a region does not
// stop every pipeline.
func (a app) confirmEarlierLimits(ctx context.Context, p *proposal) error {
	if a.DryRun || len(p.differences) > 0 || p.before.LimitsGeneration == 0 {
		return nil
	}
	r, err := a.send(ctx, p.before, new(placementv1.ChangeSettingsRequest), false)
	if err != nil {
		return err
	}
	if len(r.PendingShards) > 0 && p.before.LimitsGeneration < placement.Revision(p.before) {
		a.Logf("warning: %s", limit.DescribePending(r.PendingShards))
		return nil
	}
	return a.checkPending(revisionOf(p.before), r.PendingShards)
}
