package planner

import (
	"fmt"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// between bounds the migrations at a time that bring names from one region to another:
// they share a long and often narrow way with all that callers there ask for.
const between = 4

const homeward = placementv1.MigrationKind_MIGRATION_KIND_HOME

// rehome brings names to the region that their pin says, and calls off what would bring
// them to one that it does not say any more. It acts for whoever set the pin, also while
// the cluster is paused.
func (b *board) rehome() {
	underway := make(map[[2]string]int)
	for _, h := range b.Map.Migrations {
		if h.Kind != homeward || h.CancelReason != "" {
			continue
		}
		from, to := placement.ShardByID(b.Map, h.FromShard).Region, placement.ShardByID(b.Map, h.ToShard).Region
		if !placement.BelongTo(b.Map, to, placement.DecodeSelectors(h.Names)) {
			b.plan.Cancels = append(b.plan.Cancels, placement.CancelOperator{Operator: h.Id, Reason: "the names do not belong in " + to + " any more"})
		}
		underway[[2]string{from, to}]++
	}
	begun, strays := len(b.Map.Migrations), placement.NewStrays(b.Map)
	for i := range b.shards {
		s := &b.shards[i]
		if s.Id == 0 || s.handed || s.busy || s.leader < 0 || begun >= placement.MaxMigrations {
			continue
		}
		found := strays.Of(s.Shard, func(region string) bool { return underway[[2]string{s.Region, region}] < between })
		for j, x := range found {
			h := placement.BeginMigration{Kind: homeward, From: s.Id, By: setBy(x.Pin)}
			if h.By == "" && (b.settings.PausedBy != "" || b.migrations >= placement.MaxOwnMigrations || b.overloaded(s)) {
				continue
			}
			// What goes the same way for the same reason, or nearly so, goes along.
			for _, o := range found[j+1:] {
				if o.Region == x.Region && setBy(o.Pin) == h.By {
					x.Names = append(x.Names, o.Names...)
				}
			}
			if b.findHome(&h, x) {
				b.handOff(s, h, Why{"rehome", fmt.Sprintf("%s belong in %s", wordsOf(x.Pin.Prefix), x.Region), x.Pin.Reason, nil})
				underway[[2]string{s.Region, x.Region}]++
				begun++
				break
			}
		}
	}
}

// setBy is who wants the names of a pin to be where it says. Nobody signed the one that
// a cluster begins with: names that come under it again do so because somebody removed
// or changed another one.
func setBy(p *placementv1.Pin) string {
	if p.Actor == "" && !p.Automatic {
		return "init"
	}
	return p.Actor
}

func wordsOf(prefix string) string {
	if prefix == "" {
		return "names without a pin of their own"
	}
	return fmt.Sprintf("names that begin with %.24q", prefix)
}

// findHome finds a shard of the region for some of the names, or a node that begins one
// if the region has none.
func (b *board) findHome(h *placement.BeginMigration, x placement.Stray) bool {
	homes, led := placement.Homes(b.Map, x.Region), false
	for _, home := range homes {
		to := &b.shards[b.index(home.Shard)]
		led = led || to.leader >= 0
		names := placement.SelectBetween(x.Names, home.HashFirst, home.HashLast)
		if len(names) > 0 && !to.handed && !to.busy && to.leader >= 0 && (h.By != "" || !b.overloaded(to)) {
			h.To, h.Names = to.Id, names[:placement.Portion(names)]
			return true
		}
	}
	if !led && len(homes) > 0 {
		b.note("rehome: %s belong in %s, where no shard has a leader", wordsOf(x.Pin.Prefix), x.Region)
	}
	if len(homes) > 0 || slices.ContainsFunc(b.plan.Migrations, func(o Migration) bool { return o.To == 0 && o.Kind == homeward }) {
		return false
	}
	made := &shard{Shard: &placementv1.Shard{Id: b.Map.NextShardId, Region: x.Region}}
	founder := b.target(made, nil, 1, math.MaxFloat64, nil)
	if founder < 0 {
		return false
	}
	h.Founder, h.Names = b.nodes[founder].Id, x.Names[:placement.Portion(x.Names)]
	return true
}
