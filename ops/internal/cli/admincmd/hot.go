package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

func newHot(a app) *cobra.Command {
	return cli.Group("hot", "Find the busiest locks, clients and shards", "admin", `
		mortise hot names
		mortise hot clients
		mortise hot shards --watch`,
		newHotNames(a), newHotClients(a), newHotPrefixes(a), newHotShards(a))
}

// minHintRate is the rate, in acquires or commands per second, below which the HINT column is empty.
const minHintRate = diagnosis.HotRate

// ratePeriod follows a table with the rates of nodes or shards. The console shows a shorter period.
const ratePeriod = "rates are averages over about a minute"

func splitHint(shard uint32) string {
	return fmt.Sprintf("if it is slow, run 'mortise shard split %d'", shard)
}

// hotLimit registers the --limit flag.
func hotLimit(c *cobra.Command) *uint32 {
	return cli.Bounded(c, new(uint32(20)), "limit", 1, 1000, "maximum number of rows, up to 1000")
}

// hotShard is a row of hot shards.
type hotShard struct {
	*placementv1.ShardLoad
	// Share is the shard's fraction of all commands, 0 to 1.
	Share float64
	Hint  string
}

// shardHint suggests a remedy for a hot shard. names lists the cluster's hot locks, busiest first.
func shardHint(
	m *placementv1.Map, s *placementv1.ShardLoad, share float64, shards int, names []*placementv1.NameLoad,
) string {
	if s.Minute.GetCommands() < minHintRate {
		return ""
	}
	if placement.MigrationOf(m, s.Shard) != nil {
		return migratingHint
	}
	for _, n := range names {
		switch {
		case n.Shard != s.Shard:
		case isolated(m, s.Shard):
			return "all load is on lock " + n.Name + "; see 'mortise hot names'"
		case diagnosis.Dominates(n):
			return "most load is on one lock; run 'mortise shard isolate " + cli.Operand(n.Name) + "'"
		}
	}
	if share*float64(shards) >= 2 {
		return splitHint(s.Shard)
	}
	return ""
}

func newHotShards(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "shards",
		Short: "List shards by load",
		Long: cli.Example("mortise hot shards --watch") +
			`Lists shards by commands per second over the last minute, busiest first. SHARE is
the shard's share of all commands. HINT suggests isolating a dominant lock or
splitting the shard. The balancer splits a shard that keeps a thread busy.
` + cli.ExitCodes(69),
	}
	limit := hotLimit(c)
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.Driver.Loads(ctx, &placementv1.LoadsRequest{Names: 1000})
		if err != nil {
			return err
		}
		m, err := a.Map(ctx)
		if err != nil {
			return err
		}
		all := 0.0
		for _, s := range r.Shards {
			all += s.Minute.GetCommands()
		}
		slices.SortStableFunc(r.Shards, func(a, b *placementv1.ShardLoad) int {
			return cmp.Compare(b.Minute.GetCommands(), a.Minute.GetCommands())
		})
		var rows []hotShard
		t := cli.NewTable("SHARD LEADER COMMANDS/S ACQUIRES/S WAITS/S BYTES/S SHARE HINT")
		for _, s := range r.Shards[:min(int(*limit), len(r.Shards))] {
			rate := s.Minute
			share := rate.GetCommands() / cmp.Or(all, 1)
			hint := shardHint(m, s, share, len(r.Shards), r.Names)
			rows = append(rows, hotShard{s, share, hint})
			t.Add(s.Shard, cli.NodeName(m, s.LeaderNode), rate.GetCommands(), rate.GetAcquires(), rate.GetWaits(),
				int(math.Round(rate.GetBytes())), cli.Percent(share), hint)
		}
		return a.Print(cli.Object{"shards": rows}, t, ratePeriod)
	})
}
