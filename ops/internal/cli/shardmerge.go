package cli

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newShardMerge(a *app) *cobra.Command {
	n := namesMove{app: a}
	c := &cobra.Command{
		Use:   "merge FROM TO",
		Short: "Move all names of a shard to another one",
		Long: example("mortise shard merge 17 3 --wait") + `Gives everything that the first shard has to the second, which undoes a split or an
isolation. Holders keep their locks and tokens, waiters their places, and clients
notice a pause of milliseconds. Both must be of one region. The first one stays
without names, as a spare for the next split.

It prints the operator's id, by which mortise operator ls shows how far it is, and
mortise operator cancel calls it off: what has moved by then stays where it is.
` + exits(66, 69),
		Args: exactArgs(2, "two shard ids: the one that gives its names, and the one that gets them"),
	}
	n.add(c)
	a.complete(c, a.shardIDs, a.shardIDs)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing := "shard merge " + args[0] + " " + args[1]
		from, err := n.shard(cmd, doing, args[0])
		if err != nil {
			return err
		}
		to, err := n.shard(cmd, doing, args[1])
		if err != nil {
			return err
		}
		return n.begin(cmd, doing, fmt.Sprintf("this moves all names of shard %d to shard %d", from.Id, to.Id), "mortise shard map",
			&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Merge{Merge: &placementv1.MergeShards{FromShard: from.Id, ToShard: to.Id}}})
	}
	return c
}
