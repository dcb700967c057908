package planner

import (
	"fmt"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// between bounds the concurrent migrations from one region to another, because they share a WAN link with
// client traffic.
const between = 4

const homeward = placementv1.MigrationKind_MIGRATION_KIND_HOME

// rehome migrates misplaced names to their home region, and cancels rehomings whose pin has changed. It acts
// on behalf of the pin's actor, so an admin's pin takes effect even while the balancer is paused.
func (b *board) rehome() {
	underway := make(map[[2]string]int)
	for _, h := range b.Map.Migrations {
		if h.Kind != homeward || h.CancelReason != "" {
			continue
		}
		from, to := placement.ShardByID(b.Map, h.FromShard).Region, placement.ShardByID(b.Map, h.ToShard).Region
		if !placement.BelongTo(b.Map, to, placement.DecodeSelectors(h.Names)) {
			b.cancel(h.Id, placement.CancelPinChanged.With("the names are no longer pinned to %s", to))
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
			// Batch the names of other pins with the same region and actor.
			for _, o := range found[j+1:] {
				if o.Region == x.Region && setBy(o.Pin) == h.By {
					x.Names = append(x.Names, o.Names...)
				}
			}
			if b.findHome(&h, x) {
				b.handOff(s, h, Why{Reason: fmt.Sprintf("%s belong in region %s", wordsOf(x.Pin.Prefix), x.Region), Effect: x.Pin.Reason})
				underway[[2]string{s.Region, x.Region}]++
				begun++
				break
			}
		}
	}
}

// setBy returns the actor for migrations that enforce p. The initial pin has none, but names return to it
// only when an admin changes another pin, so those migrations must not count as automatic.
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

// findHome fills in h with a destination shard and the part of x that it should receive, or with a bootstrap
// node if the home region has no shards. It returns false if neither is available.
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
		b.note("%s cannot migrate to their home region %s: no shard there has a leader", wordsOf(x.Pin.Prefix), x.Region)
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
