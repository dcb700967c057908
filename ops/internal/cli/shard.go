package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

func newShard(a *app) *cobra.Command {
	return group("shard", "Inspect, move, split and merge shards", "admin", `
		mortise shard ls
		mortise shard transfer-leader 3 --to n2
		mortise shard split 3 --wait
		mortise shard balance status`,
		newShardLs(a), newShardShow(a), newShardMap(a), newShardMove(a), newShardTransfer(a),
		newShardSplit(a), newShardMerge(a), newShardIsolate(a), newShardBalance(a))
}

// shardList is the JSON output of shard ls.
type shardList struct {
	Shards []shardRow `json:"shards"`
}

func newShardLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List shards",
		Long: example("mortise shard ls -o json") +
			`Lists the shards (Raft groups) with their leaders and the nodes that host their
replicas. Shard 0 is the meta shard, which stores the placement map and spans
regions. Every other shard stores a subset of one region's locks.

The term and counts of a shard without a leader are unknown: - in the table, and 0
in JSON.

` +
			"STATE is healthy, lagging, under_replicated, no_quorum or no_leader.\n" + exitCodesHelp(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	only := a.regionFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "shard ls")
		if err == nil {
			err = only.check(st.Map)
		}
		if err != nil {
			return err
		}
		_, shards := statusRows(st)
		shards = slices.DeleteFunc(shards, func(s shardRow) bool { return only.excludes(s.regions()...) })
		var table [][]string
		for _, s := range shards {
			var on []string
			for _, r := range s.Replicas {
				on = append(on, r.Node)
			}
			term, holds, waits, sessions := "-", "-", "-", "-" // unknown without a leader
			if s.Leader != "" {
				term, holds, waits, sessions = fmt.Sprint(s.Term), fmt.Sprint(s.Holds), fmt.Sprint(s.Waits),
					fmt.Sprint(s.Sessions)
			}
			table = append(table, []string{fmt.Sprint(s.ID), formatList(s.regions()), orDash(s.Leader), term,
				strings.Join(on, ","),
				holds, waits, sessions, s.State})
		}
		return a.print(shardList{Shards: shards}, "ID REGION LEADER TERM NODES HOLDS WAITS SESSIONS STATE", table)
	}
	return a.watchable(c)
}
