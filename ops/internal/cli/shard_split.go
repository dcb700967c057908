package cli

import (
	"fmt"
	"strconv"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

func newShardSplit(a *app) *cobra.Command {
	n := migrationCommand{app: a}
	var at string
	c := &cobra.Command{
		Use:   "split SHARD",
		Short: "Split a shard by hash range",
		Long: example("mortise shard split 3 --wait") +
			`Migrates part of a shard's hash range to a spare or new shard. The split point is
--at, or by default the median hash of the last minute's acquires. Requests pause
for a few milliseconds; holders, fencing tokens and queue positions are preserved.

The balancer splits shards that stay hot automatically. If a single lock causes the
load, use 'mortise shard isolate' instead.

Prints an operator ID for 'mortise operator ls' and 'mortise operator cancel'. To
undo a split, use 'mortise shard merge'.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one shard ID"),
	}
	n.add(c)
	a.complete(c, a.shardIDs)
	c.Flags().StringVar(&at, "at", "", "first hash to migrate, in hexadecimal as in 'mortise shard show'")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op, split := "shard split "+args[0], new(placementv1.SplitShard)
		if at != "" {
			hash, err := strconv.ParseUint(strings.TrimPrefix(at, "0x"), 16, 64)
			if err != nil {
				return usagef("mortise shard show "+args[0],
					"--at must be a hash of up to 16 hexadecimal digits, got %q", at)
			}
			split.AtHash = &hash
		}
		s, err := n.shard(cmd, op, args[0])
		if err != nil {
			return err
		}
		split.Shard, split.ExpectedGeneration = s.Id, new(s.Generation)
		plan := fmt.Sprintf("this will migrate about half of the load of shard %d to another shard", s.Id)
		if at != "" {
			plan = fmt.Sprintf("this will migrate the locks of shard %d with hash %016x or higher to another shard",
				s.Id, *split.AtHash)
		}
		return n.run(cmd, op, plan, "mortise shard show "+args[0], &placementv1.StartMigrationRequest{
			Kind: &placementv1.StartMigrationRequest_Split{Split: split},
		})
	}
	return c
}

func newShardMerge(a *app) *cobra.Command {
	n := migrationCommand{app: a}
	c := &cobra.Command{
		Use:   "merge FROM TO",
		Short: "Migrate all locks of a shard to another shard",
		Long: example("mortise shard merge 17 3 --wait") +
			`Migrates all locks of shard FROM to shard TO, which must be in the same region. This
undoes a split or an isolation. Requests pause for a few milliseconds; holders,
fencing tokens and queue positions are preserved. FROM remains as a spare.

Prints an operator ID for 'mortise operator ls' and 'mortise operator cancel'.
` + exitCodesHelp(66, 69),
		Args: exactArgs(2, "a source and a destination shard ID"),
	}
	n.add(c)
	a.complete(c, a.shardIDs, a.shardIDs)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op := "shard merge " + args[0] + " " + args[1]
		from, err := n.shard(cmd, op, args[0])
		if err != nil {
			return err
		}
		to, err := n.shard(cmd, op, args[1])
		if err != nil {
			return err
		}
		return n.run(cmd, op, fmt.Sprintf("this will migrate all locks of shard %d to shard %d",
			from.Id, to.Id), "mortise shard map",
			&placementv1.StartMigrationRequest{
				Kind: &placementv1.StartMigrationRequest_Merge{
					Merge: &placementv1.MergeShards{FromShard: from.Id, ToShard: to.Id},
				},
			})
	}
	return c
}

func newShardIsolate(a *app) *cobra.Command {
	n := migrationCommand{app: a}
	c := &cobra.Command{
		Use:   "isolate NAME",
		Short: "Move a hot lock to a dedicated shard",
		Long: example("mortise shard isolate jobs/queue --wait") +
			`Migrates one lock, with its holders and waiters, to a spare or new shard. The lock
then no longer delays other locks, and its leader can move to a less loaded node.
This does little for the lock's own throughput; see 'mortise hot names --help'.

Prints an operator ID; 'mortise operator ls' shows its progress. To undo, use
'mortise shard merge'.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one lock name"),
	}
	n.add(c)
	a.complete(c, a.lockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := shard.ValidateName(args[0]); err != nil {
			return usagef("mortise help names", "%v", err)
		}
		return n.run(cmd, "shard isolate "+args[0], "this will migrate lock "+args[0]+" to a dedicated shard",
			"mortise hot names",
			&placementv1.StartMigrationRequest{
				Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: args[0]}},
			})
	}
	return c
}
