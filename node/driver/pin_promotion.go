package driver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A region counts as lost, and its pins can be promoted, once none of its shard leaders has reported for
// regionLostTimeout.
const regionLostTimeout = 10 * time.Second

// PromotePin gives a pin a new home region after the old one is permanently lost. Holds and waits in the lost
// shards are discarded.
func (d *Driver) PromotePin(
	ctx context.Context, q *placementv1.PromotePinRequest,
) (*placementv1.PromotePinResponse, error) {
	if err := checkActor(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	c := placement.PromotePin{Prefix: q.Prefix, Region: q.Region, Actor: q.Actor, Reason: q.Reason}
	if err := d.withTerm(func(lt *leaderTerm) error { return lt.resolvePromotion(&c) }); err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, c)
	if err != nil {
		return nil, err
	}
	d.env.Logger.Warn("pin promoted after the loss of its home region",
		"audit", true, "actor", q.Actor, "reason", q.Reason, "prefix", q.Prefix, "region", c.Region,
		"from_shards", c.From)
	d.recordAction(nil, 0, q.Actor, fmt.Sprintf("promoted %s to %s, discarding the state of the lost shards %v",
		describePrefix(q.Prefix), c.Region, c.From), q.Reason)
	d.Wake()
	return &placementv1.PromotePinResponse{MapGeneration: m.Generation, Region: c.Region, FromShards: c.From}, nil
}

// resolvePromotion fills in the target region and the lost shards of c. It fails if all shards that own the
// names are in live regions.
func (lt *leaderTerm) resolvePromotion(c *placement.PromotePin) error {
	now := lt.d.env.Now()
	i := slices.IndexFunc(lt.ctl.Map.Pins, func(p *placementv1.Pin) bool { return p.Prefix == c.Prefix })
	if i < 0 {
		return invalid("prefix", "must match a pin; there is none for %.64q", c.Prefix)
	}
	if c.Region == "" {
		at := slices.IndexFunc(lt.ctl.Map.Pins[i].Fallbacks, func(region string) bool {
			return lt.reachable(region, now)
		})
		if at < 0 {
			return invalid("region", "must be given: no fallback region of %q is reachable (%s)",
				c.Prefix, cmp.Or(strings.Join(lt.ctl.Map.Pins[i].Fallbacks, ", "), "none"))
		}
		c.Region = lt.ctl.Map.Pins[i].Fallbacks[at]
	} else if !lt.reachable(c.Region, now) {
		return status.Errorf(codes.FailedPrecondition, "region: no node of %q is reachable", c.Region)
	}
	names, _ := placement.PinnedNames(lt.ctl.Map, c.Prefix)
	liveShard := make(map[string]uint32) // by region, one shard whose leader reported recently
	for _, s := range lt.ctl.Map.Shards {
		if s.Id == 0 || s.Region == c.Region {
			continue
		}
		if now-max(lt.ctl.Loads.Shard(s.Id).LastReport, lt.ctl.Loads.Since()) < regionLostTimeout {
			liveShard[s.Region] = s.Id
		}
		if placement.OwnsOrMigrates(lt.ctl.Map, s, names) {
			c.From = append(c.From, s.Id)
		}
	}
	inLiveRegion := func(id uint32) bool { return liveShard[placement.ShardByID(lt.ctl.Map, id).Region] != 0 }
	lost := slices.DeleteFunc(slices.Clone(c.From), inLiveRegion)
	if len(lost) == 0 && len(c.From) > 0 {
		region := placement.ShardByID(lt.ctl.Map, c.From[0]).Region
		return status.Errorf(codes.FailedPrecondition,
			"region %s owns the names and is not lost (the leader of shard %d reported less than %v ago): "+
				"set the pin instead to migrate them safely; if individual shards have lost their quorum, see "+
				"mortise recover", region, liveShard[region], regionLostTimeout)
	}
	c.From = lost // names in live regions migrate normally
	return nil
}

// RemoveRegion deletes the shards of a permanently lost region and decommissions its nodes.
func (d *Driver) RemoveRegion(
	ctx context.Context, q *placementv1.RemoveRegionRequest,
) (*placementv1.RemoveRegionResponse, error) {
	if err := checkActor(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	if err := d.withTerm(func(lt *leaderTerm) error {
		for _, n := range lt.ctl.Map.Nodes {
			if n.Region == q.Region && lt.ctl.Loads.HeartbeatAge(n.Id, d.env.Now()) < regionLostTimeout {
				return status.Errorf(codes.FailedPrecondition,
					"region %s is not lost: node %s has been down for less than %v",
					q.Region, n.Name, regionLostTimeout)
			}
		}
		return nil
	}); err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, placement.RemoveRegion{Region: q.Region})
	if err != nil {
		return nil, err
	}
	d.recordAction(nil, 0, q.Actor, "removed the lost region "+q.Region, q.Reason)
	return &placementv1.RemoveRegionResponse{MapGeneration: m.Generation}, nil
}

// reachable reports whether an active node of the region has reported recently.
func (lt *leaderTerm) reachable(region string, now time.Duration) bool {
	return slices.ContainsFunc(lt.ctl.Map.Nodes, func(n *placementv1.Node) bool {
		return n.Region == region && placement.Active(n) && lt.ctl.Loads.Node(n.Id).Reported &&
			lt.ctl.Loads.HeartbeatAge(n.Id, now) < load.HeartbeatTimeout
	})
}
