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

// lostAfter is for how long nobody may have heard a leader of a shard whose names are
// taken from it.
const lostAfter = 10 * time.Second

// PromotePin answers the call of that name.
func (d *Driver) PromotePin(ctx context.Context, q *placementv1.PromotePinRequest) (*placementv1.PromotePinResponse, error) {
	if err := author(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	c := placement.PromotePin{Prefix: q.Prefix, Region: q.Region, By: q.Actor, Reason: q.Reason}
	if err := d.inOffice(func(o *office) error { return o.promotion(&c) }); err != nil {
		return nil, err
	}
	m, err := d.env.Propose(ctx, c)
	if err != nil {
		return nil, err
	}
	d.env.Logger.Warn("names of a lost region go on elsewhere", "audit", true, "by", q.Actor, "reason", q.Reason, "prefix", q.Prefix, "region", c.Region, "from_shards", c.From)
	d.told(nil, 0, q.Actor, fmt.Sprintf("lets %s go on in %s, without what the lost shards %v knew", wordsOf(q.Prefix), c.Region, c.From), q.Reason)
	d.Wake()
	return &placementv1.PromotePinResponse{MapGeneration: m.Generation, Region: c.Region, FromShards: c.From}, nil
}

// promotion finds the region and the lost shards, or rejects because a region that has
// some of the names still answers.
func (o *office) promotion(c *placement.PromotePin) error {
	now := o.d.env.Now()
	i := slices.IndexFunc(o.m.Pins, func(p *placementv1.Pin) bool { return p.Prefix == c.Prefix })
	if i < 0 {
		return invalid("prefix", "must be that of a pin; there is none for %.64q", c.Prefix)
	}
	if c.Region == "" {
		at := slices.IndexFunc(o.m.Pins[i].Fallbacks, func(region string) bool { return o.reachable(region, now) })
		if at < 0 {
			return invalid("region", "must be given: no node answers in any of the fall-backs of %q (%s)", c.Prefix, cmp.Or(strings.Join(o.m.Pins[i].Fallbacks, ", "), "none"))
		}
		c.Region = o.m.Pins[i].Fallbacks[at]
	} else if !o.reachable(c.Region, now) {
		return status.Errorf(codes.FailedPrecondition, "region: no node of %q answers", c.Region)
	}
	names, _ := placement.PinnedNames(o.m, c.Prefix)
	heard := make(map[string]uint32) // a shard by region
	for _, s := range o.m.Shards {
		if s.Id == 0 || s.Region == c.Region {
			continue
		}
		if now-max(o.loads.Shard(s.Id).Heard, o.loads.Since()) < lostAfter {
			heard[s.Region] = s.Id
		}
		if placement.Concerns(o.m, s, names) {
			c.From = append(c.From, s.Id)
		}
	}
	living := func(id uint32) bool { return heard[placement.ShardByID(o.m, id).Region] != 0 }
	lost := slices.DeleteFunc(slices.Clone(c.From), living)
	if len(lost) == 0 && len(c.From) > 0 {
		region := placement.ShardByID(o.m, c.From[0]).Region
		return status.Errorf(codes.FailedPrecondition, "region %s has the names, and a leader of shard %d was heard there less than %v ago: "+
			"set the pin instead, and they move without any loss; if single shards have no majority, see mortise recover", region, heard[region], lostAfter)
	}
	c.From = lost // those of regions that answer move by migration
	return nil
}

// reachable says whether an active node of the region was heard lately.
func (o *office) reachable(region string, now time.Duration) bool {
	return slices.ContainsFunc(o.m.Nodes, func(n *placementv1.Node) bool {
		return n.Region == region && placement.Active(n) && o.loads.Node(n.Id).Ever && o.loads.Silent(n.Id, now) < load.Absence
	})
}
