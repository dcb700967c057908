package driver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A region counts as lost, and its pins can be promoted, once none of its shard leaders has reported for
// regionLostTimeout.
const regionLostTimeout = 10 * time.Second

// PromotePin gives a pin a new home region after the old one is permanently lost. Holds and waits in the lost
// shards are discarded.
func (d *Driver) PromotePin(
	ctx context.Context, q *placementv1.PromotePinRequest,
) (*placementv1.PromotePinResponse, error) {
	m, earlier, err := d.begin(ctx, q.Actor, q.Reason)
	if err != nil {
		return nil, err
	}
	if earlier != nil {
		region := placement.PinByPrefix(m, q.Prefix).GetRegion()
		return &placementv1.PromotePinResponse{MapGeneration: earlier.Generation, Region: region}, nil
	}
	c, first := &placementv1.PromotePinCommand{Request: proto.CloneOf(q)}, new(placementv1.AddFirstShardCommand)
	if err := d.withTerm(func(lt *leaderTerm) error {
		err := lt.resolvePromotion(c)
		if err == nil && !placement.ReadyForPromotion(lt.ctl.Map, c.Request.Region) {
			first.Node = lt.reachableNode(c.Request.Region, d.env.Now())
		}
		return err
	}); err != nil {
		return nil, err
	}
	if first.Node != 0 {
		if _, err := d.env.Propose(ctx, first); err != nil {
			return nil, err
		}
		d.Wake()
		return nil, status.Errorf(codes.FailedPrecondition, "the first shard of region %s is still getting its "+
			"replicas, which requires that the balancer is not paused", c.Request.Region)
	}
	c.Bound, err = d.tokenBound(ctx)
	if err != nil {
		return nil, err
	}
	c.UnixUs = time.Now().UnixMicro()
	if m, err = d.env.Propose(ctx, c); err != nil {
		return nil, err
	}
	d.env.Logger.Warn("pin promoted after the loss of its home region",
		"audit", true, "actor", q.Actor, "reason", q.Reason, "prefix", q.Prefix, "region", c.Request.Region,
		"from_shards", c.FromShards)
	d.recordAction(nil, 0, q.Actor, fmt.Sprintf("promoted %s to %s, discarding the state of the lost shards %v",
		describePrefix(q.Prefix), c.Request.Region, c.FromShards), q.Reason)
	d.Wake()
	return &placementv1.PromotePinResponse{
		MapGeneration: m.Generation, Region: c.Request.Region, FromShards: c.FromShards,
	}, nil
}

// resolvePromotion fills in the target region and the lost shards of c. It fails if all shards that own the
// names are in live regions.
func (lt *leaderTerm) resolvePromotion(c *placementv1.PromotePinCommand) error {
	q, now := c.Request, lt.d.env.Now()
	pin := placement.PinByPrefix(lt.ctl.Map, q.Prefix)
	if pin == nil {
		return invalid("prefix", "must match a pin; there is none for %.64q", q.Prefix)
	}
	if q.Region == "" {
		at := slices.IndexFunc(pin.Fallbacks, func(region string) bool {
			return lt.reachableNode(region, now) != 0
		})
		if at < 0 {
			return invalid("region", "must be given: no fallback region of %q is reachable (%s)",
				q.Prefix, cmp.Or(strings.Join(pin.Fallbacks, ", "), "none"))
		}
		q.Region = pin.Fallbacks[at]
	} else if lt.reachableNode(q.Region, now) == 0 {
		return status.Errorf(codes.FailedPrecondition, "region: no node of %q is reachable", q.Region)
	}
	names, _ := placement.PinnedNames(lt.ctl.Map, q.Prefix)
	liveShard := make(map[string]uint32) // by region, one shard whose leader reported recently
	for _, s := range lt.ctl.Map.Shards {
		if placement.Scope(s) == placement.AllRegions || s.Region == q.Region {
			continue
		}
		if now-max(lt.ctl.Loads.Shard(s.Id).LastReport, lt.ctl.Loads.Since()) < regionLostTimeout {
			liveShard[s.Region] = s.Id
		}
		if placement.OwnsOrMigrates(lt.ctl.Map, s, names) {
			c.FromShards = append(c.FromShards, s.Id)
		}
	}
	inLiveRegion := func(id uint32) bool { return liveShard[placement.ShardByID(lt.ctl.Map, id).Region] != 0 }
	lost := slices.DeleteFunc(slices.Clone(c.FromShards), inLiveRegion)
	if len(lost) == 0 && len(c.FromShards) > 0 {
		region := placement.ShardByID(lt.ctl.Map, c.FromShards[0]).Region
		return status.Errorf(codes.FailedPrecondition,
			"region %s owns the names and is not lost (the leader of shard %d reported less than %v ago): "+
				"set the pin instead to migrate them safely; if individual shards have lost their quorum, see "+
				"mortise recover", region, liveShard[region], regionLostTimeout)
	}
	c.FromShards = lost // names in live regions migrate normally
	return nil
}

// RemoveRegion deletes the shards of a permanently lost region and decommissions its nodes.
func (d *Driver) RemoveRegion(
	ctx context.Context, q *placementv1.RemoveRegionRequest,
) (*placementv1.RemoveRegionResponse, error) {
	_, earlier, err := d.begin(ctx, q.Actor, q.Reason)
	if err != nil {
		return nil, err
	}
	if earlier != nil {
		return &placementv1.RemoveRegionResponse{MapGeneration: earlier.Generation}, nil
	}
	if err := d.withTerm(func(lt *leaderTerm) error {
		for _, n := range lt.ctl.Map.Nodes {
			if n.Region == q.Region && lt.ctl.Loads.ReportAge(n.Id, d.env.Now()) < regionLostTimeout {
				return status.Errorf(codes.FailedPrecondition,
					"region %s is not lost: node %s has been down for less than %v",
					q.Region, n.Name, regionLostTimeout)
			}
		}
		return nil
	}); err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, q)
	if err != nil {
		return nil, err
	}
	d.recordAction(nil, 0, q.Actor, "removed the lost region "+q.Region, q.Reason)
	return &placementv1.RemoveRegionResponse{MapGeneration: m.Generation}, nil
}

// reachableNode returns an active node of the region that has reported recently, or 0.
func (lt *leaderTerm) reachableNode(region string, now time.Duration) uint64 {
	for _, n := range lt.ctl.Map.Nodes {
		if n.Region == region && placement.Active(n) && lt.ctl.Loads.Up(n.Id, now) {
			return n.Id
		}
	}
	return 0
}
