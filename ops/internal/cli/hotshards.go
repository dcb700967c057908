package cli

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// hotShard is the documented JSON of what a shard has to do.
type hotShard struct {
	Shard  uint32 `json:"shard"`
	Leader string `json:"leader"`
	// The last 10 seconds weigh most in now, the last minute in minute.
	Now    ratesRow `json:"now"`
	Minute ratesRow `json:"minute"`
	// Its part of the commands of all shards, 0 to 1.
	Share float64 `json:"share"`
	// Acquires/s in 64 equal parts of the shard's hashes; empty if there were none.
	Buckets []float64 `json:"buckets"`
	Hint    string    `json:"hint"`
}

// shardHint: names are all that is known, the busiest first.
func shardHint(m *placementv1.Map, s *placementv1.ShardLoad, share float64, shards int, names []*placementv1.NameLoad) string {
	if s.Minute.GetCommands() < warm {
		return ""
	}
	if migrationOf(m, s.Shard) != 0 {
		return migrating
	}
	for _, n := range names {
		switch {
		case n.Shard != s.Shard:
		case isolated(m, s.Shard):
			return "all of it is the name " + n.Name + ": spread that over finer ones"
		case surely(n) >= most:
			return "most of it is the name " + n.Name + ": spread that over finer ones, or mortise shard isolate " + n.Name
		}
	}
	if share*float64(shards) >= 2 {
		return patience(m) + fmt.Sprintf(", or divide it now: mortise shard split %d", s.Shard)
	}
	return ""
}

func newHotShards(a *app) *cobra.Command {
	var limit uint32
	c := &cobra.Command{
		Use:   "shards",
		Short: "List the shards with the most to do",
		Long: example("mortise hot shards --watch") + `Lists shards by commands per second over the last minute, the busiest first. SHARE is
the part of what all shards do. HINT says what helps: to spread a name over finer
ones or to isolate it, if it makes up most of the shard, or to divide the shard, which
the cluster does by itself where that lasts.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	hotLimit(c, &limit)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := checkHotLimit(cmd, limit); err != nil {
			return err
		}
		r, m, err := a.loads(cmd.Context(), "hot shards", 1000)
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
			h := hotShard{Shard: s.Shard, Now: ratesOf(s.Recent), Minute: ratesOf(s.Minute), Buckets: append([]float64{}, s.Buckets...)}
			if s.LeaderNode != 0 {
				h.Leader = nameOf(m, s.LeaderNode)
			}
			if all > 0 {
				h.Share = h.Minute.Commands / all
			}
			h.Hint = shardHint(m, s, h.Share, len(r.Shards), r.Names)
			rows = append(rows, h)
			table = append(table, slices.Concat([]string{fmt.Sprint(h.Shard), orDash(h.Leader)}, h.Minute.cells(), []string{fmt.Sprintf("%.0f%%", 100*h.Share), orDash(h.Hint)}))
		}
		return a.print(map[string]any{"shards": rows}, "SHARD LEADER COMMANDS/S ACQUIRES/S WAITS/S BYTES/S SHARE HINT", table)
	}
	return a.watchable(c)
}
