package policy

import (
	"context"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/access"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/protobuf/proto"
)

// metaShard is the ID of the meta shard.
const metaShard = 0

// maxRound bounds a round in which a shard responds but does not confirm, such as a shard whose leader gets no map.
const maxRound = time.Minute

// admin forwards a permitted call of PlacementService. After a change of the limits it waits for the lock shards.
func (s *Service) admin(ctx context.Context, method api.Method, req proto.Message) (proto.Message, error) {
	resp, err := s.cfg.Admin(ctx, method, req)
	if err != nil {
		return nil, err
	}
	switch r := resp.(type) {
	case *placementv1.ChangeSettingsResponse:
		if concernsLimits(req.(*placementv1.ChangeSettingsRequest), r) {
			r.PendingShards = awaitLimits(ctx, r.MapGeneration, s.checkLimits, s.cfg.Admin)
		}
	case *placementv1.UpdateSettingsResponse:
		if q := req.(*placementv1.UpdateSettingsRequest); !q.DryRun && q.Settings.GetLimits() != nil {
			r.PendingShards = awaitLimits(ctx, r.MapGeneration, s.checkLimits, s.cfg.Admin)
		}
	}
	return resp, nil
}

// concernsLimits reports whether a request, or an earlier attempt of it, may have changed the limits that apply.
// A request without edits stands for a repeat of any earlier change.
func concernsLimits(q *placementv1.ChangeSettingsRequest, r *placementv1.ChangeSettingsResponse) bool {
	newest := r.LimitsGeneration >= max(r.Revision, 1)
	concerns := func(e *placementv1.SettingEdit) bool {
		isTeam := e.GetSetting().GetKey().GetKind() == placement.KindTeam
		return !e.GetCheckOnly() && (placement.EditsLimit(e) || isTeam && newest)
	}
	return !q.DryRun && (len(q.Edits) == 0 && r.LimitsGeneration > 0 || slices.ContainsFunc(q.Edits, concerns))
}

// awaitLimits waits until all counted locks have the limits of a map of at least the given generation. It returns the
// shards that have not confirmed those limits, in time for the response to reach the caller.
//
// During the first round a lock can migrate from a shard that has yet to confirm to a shard that has confirmed, or to a
// new shard. The second round covers that lock, because the latest map has the migration.
func awaitLimits(
	ctx context.Context, generation uint64, round func(context.Context, uint64) []uint32, admin access.Backend,
) (pending []uint32) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-time.Until(deadline)/10))
		defer cancel()
	}
	if pending := round(ctx, generation); len(pending) > 0 {
		return pending
	}
	resp, err := admin(ctx, placementv1.PlacementService_GetMap_FullMethodName,
		&placementv1.GetMapRequest{Latest: true})
	latest, _ := resp.(*placementv1.GetMapResponse)
	if err != nil || latest.PossiblyStale {
		return []uint32{metaShard}
	}
	return round(ctx, max(generation, latest.Map.GetGeneration()))
}

// checkLimits runs one round. The sweep of many locks can outlast a call of the core, so it repeats that call while the
// shards are applying the limits. If the core fails the first call, no lock shard has confirmed.
func (s *Service) checkLimits(ctx context.Context, generation uint64) (pending []uint32) {
	for start := time.Now(); ctx.Err() == nil && time.Since(start) < maxRound; {
		c := &core.Call{Request: &placementv1.AwaitLimitsRequest{Generation: generation}}
		core.NewReader(s.cfg.Tokens, api.Caller{}.String(), 0).Prepare(c)
		r, ok := s.cfg.Loop.Call(ctx, c).Response.(*placementv1.AwaitLimitsResponse)
		if !ok {
			break
		}
		if pending == nil {
			pending = r.PendingShards
		}
		pending = slices.DeleteFunc(slices.Clone(pending), func(id uint32) bool {
			return !slices.Contains(r.PendingShards, id)
		})
		if !r.Applying || len(pending) == 0 {
			return pending
		}
	}
	if pending != nil {
		return pending
	}
	resp, _ := s.cfg.Admin(ctx, placementv1.PlacementService_GetMap_FullMethodName, new(placementv1.GetMapRequest))
	cached, _ := resp.(*placementv1.GetMapResponse)
	for _, shard := range cached.GetMap().GetShards() {
		pending = append(pending, shard.Id)
	}
	if len(pending) < 2 {
		return []uint32{metaShard}
	}
	return pending[1:]
}
