package cli

import (
	"fmt"
	"strconv"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newShardSplit(a *app) *cobra.Command {
	n := namesMove{app: a}
	var at string
	c := &cobra.Command{
		Use:   "split SHARD",
		Short: "Move a part of a shard's names to another shard",
		Long: example("mortise shard split 3 --wait") + `Gives about half of a shard's work to a shard without names; one is made if there is
none. Holders keep their locks and tokens, waiters their places, and clients notice
a pause of milliseconds. The names are divided by their hashes, where the last
minute's acquires have their middle, or at --at. A single name can't be divided:
mortise shard isolate keeps it out of the way of others.

The cluster does the same by itself with shards that stay hot. It prints the
operator's id, by which mortise operator ls shows how far it is, and mortise
operator cancel calls it off: what has moved by then stays where it is. To undo it:
mortise shard merge.
` + exits(66, 69),
		Args: exactArgs(1, "one shard id"),
	}
	n.add(c)
	a.complete(c, a.shardIDs)
	c.Flags().StringVar(&at, "at", "", "first hash that moves, in hexadecimal, as mortise shard show has them")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing, split := "shard split "+args[0], new(placementv1.SplitShard)
		if at != "" {
			hash, err := strconv.ParseUint(strings.TrimPrefix(at, "0x"), 16, 64)
			if err != nil {
				return usagef("mortise shard show "+args[0], "--at must be a hash of up to 16 hexadecimal digits; %q is not", at)
			}
			split.AtHash = &hash
		}
		s, err := n.shard(cmd, doing, args[0])
		if err != nil {
			return err
		}
		split.Shard = s.Id
		plan := fmt.Sprintf("this moves about half of the work of shard %d to another shard", s.Id)
		if at != "" {
			plan = fmt.Sprintf("this moves the names of shard %d from hash %016x on to another shard", s.Id, *split.AtHash)
		}
		return n.begin(cmd, doing, plan, "mortise shard show "+args[0], &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Split{Split: split}})
	}
	return c
}
