package cli

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// hotShard is the JSON output for a shard's load.
type hotShard struct {
	Shard  uint32 `json:"shard"`
	Leader string `json:"leader"`
	// Recent and Minute are moving averages over about 10 seconds and one minute.
	Recent ratesRow `json:"recent"`
	Minute ratesRow `json:"minute"`
	// Share is the shard's fraction of all commands, 0 to 1.
	Share float64 `json:"share"`
	// Buckets holds acquires per second in 64 equal hash ranges. It is empty for an idle shard.
	Buckets []float64 `json:"buckets"`
	Hint    string    `json:"hint"`
}

// shardHint suggests a remedy for a hot shard. names lists the cluster's hot locks, busiest first.
func shardHint(
	m *placementv1.Map, s *placementv1.ShardLoad, share float64, shards int, names []*placementv1.NameLoad,
) string {
	if s.Minute.GetCommands() < minHintRate {
		return ""
	}
	if migrationOf(m, s.Shard) != 0 {
		return migratingHint
	}
	for _, n := range names {
		switch {
		case n.Shard != s.Shard:
		case isolated(m, s.Shard):
			return "all load is on lock " + n.Name + "; see 'mortise hot names'"
		case diagnosis.Dominates(n):
			return "most load is on one lock; run 'mortise shard isolate " + shellQuote(n.Name) + "'"
		}
	}
	if share*float64(shards) >= 2 {
		return balancerHint(m) + fmt.Sprintf(", or run 'mortise shard split %d'", s.Shard)
	}
	return ""
}

// hotShardList is the JSON output of hot shards.
type hotShardList struct {
	Shards []hotShard `json:"shards"`
}

func newHotShards(a *app) *cobra.Command {
	var limit uint32
	c := &cobra.Command{
		Use:   "shards",
		Short: "List shards by load",
		Long: example("mortise hot shards --watch") +
			`Lists shards by commands per second over the last minute, busiest first. SHARE is
the shard's share of all commands. HINT suggests isolating a dominant lock or
splitting the shard. The balancer splits shards that stay hot automatically.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	hotLimit(c, &limit)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := checkHotLimit(cmd, limit); err != nil {
			return err
		}
		r, m, err := a.loads(cmd.Context(), "hot shards", 1000, a.placementMap)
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
		rows := []hotShard{}
		var table [][]string
		for _, s := range r.Shards[:min(int(limit), len(r.Shards))] {
			h := hotShard{
				Shard: s.Shard, Recent: ratesOf(s.Recent), Minute: ratesOf(s.Minute),
				Buckets: append([]float64{}, s.Buckets...),
			}
			if s.LeaderNode != 0 {
				h.Leader = nodeName(m, s.LeaderNode)
			}
			if all > 0 {
				h.Share = h.Minute.Commands / all
			}
			h.Hint = shardHint(m, s, h.Share, len(r.Shards), r.Names)
			rows = append(rows, h)
			table = append(table, slices.Concat([]string{fmt.Sprint(h.Shard), orDash(h.Leader)}, h.Minute.cells(),
				[]string{fmt.Sprintf("%.0f%%", 100*h.Share), orDash(h.Hint)}))
		}
		return a.print(hotShardList{Shards: rows}, "SHARD LEADER COMMANDS/S ACQUIRES/S WAITS/S BYTES/S SHARE HINT",
			table)
	}
	return a.watchable(c)
}
