package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
)

// eventRow is the documented JSON of what happened to shards and nodes.
type eventRow struct {
	At string `json:"at"`
	// -1: it is about no shard; 0 is the meta shard.
	Shard int64 `json:"shard"`
	// 0: it is about none.
	Operator uint64 `json:"operator"`
	Text     string `json:"text"`
}

func newBalanceHistory(a *app) *cobra.Command {
	var limit int
	c := &cobra.Command{
		Use:   "history",
		Short: "Show what was changed, by whom and why",
		Long: example("mortise shard balance history --limit 200") + `Shows the last changes, the newest last: what the cluster did by itself and what
people asked for. The node that leads the meta shard remembers 200; those of the one
that led before are in that node's log only.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.Flags().IntVar(&limit, "limit", 20, "show at most this many")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if limit < 1 {
			return usagef("mortise shard balance history --limit 20", "--limit must be 1 or more; %d is not", limit)
		}
		p, err := a.placement(cmd.Context(), "shard balance history")
		if err != nil {
			return err
		}
		rows := []eventRow{}
		var table [][]string
		for _, e := range p.Events[max(0, len(p.Events)-limit):] {
			r, shard, operator := eventRow{at(e.UnixMs), -1, e.Operator, e.Text}, "-", "-"
			if e.Shard != nil {
				r.Shard, shard = int64(*e.Shard), fmt.Sprint(*e.Shard)
			}
			if e.Operator != 0 {
				operator = fmt.Sprint(e.Operator)
			}
			rows = append(rows, r)
			table = append(table, []string{time.UnixMilli(int64(e.UnixMs)).Format(time.DateTime), shard, operator, e.Text})
		}
		return a.print(map[string]any{"events": rows, "decides": nameOf(p.Map, p.LeaderNode), "deciding_ms": p.LeaderUptimeMs}, "TIME SHARD OPERATOR WHAT", table)
	}
	return a.watchable(c)
}
