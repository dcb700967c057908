package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
)

var migrationFlags = cli.ChangeFlags{Reason: cli.InHistory, Wait: "the migration has finished"}

func newShardSplit(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "split SHARD",
		Short: "Split a shard by hash range",
		Long: cli.Example("mortise shard split 3 --wait") +
			`Migrates part of a shard's hash range to a spare or new shard. The split point is
--at, or by default the median hash of the last minute's acquires. Requests pause
for a few milliseconds; holders, fencing tokens and queue positions are preserved.

A new shard needs three replicas first. With three nodes, the split therefore waits
while one of them is down.

The balancer splits a shard that keeps a thread busy. If a single lock causes the
load, use 'mortise shard isolate' instead.

Prints an operator ID for 'mortise operator ls' and 'mortise operator cancel'. To
undo a split, use 'mortise shard merge'.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one shard ID"),
	}
	a.Complete(c, a.shardIDs)
	at := c.Flags().String("at", "", "first hash to migrate, in hexadecimal as in 'mortise shard show'")
	return a.Change(c, migrationFlags, func(ctx context.Context, args []string) error {
		split, show := new(placementv1.SplitShard), "mortise shard show "+args[0]
		part := "about half of the load of shard " + args[0]
		if *at != "" {
			hash, err := strconv.ParseUint(strings.TrimPrefix(strings.ToLower(strings.TrimSpace(*at)), "0x"), 16, 64)
			if err != nil {
				return cli.Usagef(show, "--at must be a hash of up to 16 hexadecimal digits, got %q", *at)
			}
			split.AtHash, part = &hash, fmt.Sprintf("the locks of shard %s with hash %016x or higher", args[0], hash)
		}
		s, err := a.findShards(ctx, args)
		if err != nil {
			return err
		}
		split.Shard, split.ExpectedGeneration = s[0].Id, new(s[0].Generation)
		return a.migrate(ctx, part+" to another shard", show,
			&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Split{Split: split}})
	})
}

func newShardMerge(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "merge FROM TO",
		Short: "Migrate all locks of a shard to another shard",
		Long: cli.Example("mortise shard merge 17 3 --wait") +
			`Migrates all locks of shard FROM to shard TO, which must be in the same region. This
undoes a split or an isolation. Requests pause for a few milliseconds; holders,
fencing tokens and queue positions are preserved. FROM remains as a spare.

Prints an operator ID for 'mortise operator ls' and 'mortise operator cancel'.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(2, "a source and a destination shard ID"),
	}
	a.Complete(c, a.shardIDs, a.shardIDs)
	return a.Change(c, migrationFlags, func(ctx context.Context, args []string) error {
		s, err := a.findShards(ctx, args)
		if err != nil {
			return err
		}
		merge := &placementv1.MergeShards{FromShard: s[0].Id, ToShard: s[1].Id}
		return a.migrate(ctx, fmt.Sprintf("all locks of shard %d to shard %d", s[0].Id, s[1].Id), "mortise shard map",
			&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Merge{Merge: merge}})
	})
}

func newShardIsolate(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "isolate NAME",
		Short: "Move a hot lock to a dedicated shard",
		Long: cli.Example("mortise shard isolate jobs/queue --wait") +
			`Migrates one lock, with its holders and waiters, to a spare or new shard. The lock
then no longer delays other locks, and its leader can move to a less loaded node.
This does little for the lock's own throughput; see 'mortise hot names --help'.

Prints an operator ID; 'mortise operator ls' shows its progress. To undo, use
'mortise shard merge'.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one lock name"),
	}
	a.Complete(c, a.LockNames)
	return a.Change(c, migrationFlags, func(ctx context.Context, args []string) error {
		if err := shard.ValidateName(args[0]); err != nil {
			return cli.Usagef("mortise help names", "%v", err)
		}
		isolate := &placementv1.IsolateName{Name: args[0]}
		return a.migrate(ctx, "lock "+args[0]+" to a dedicated shard", "mortise hot names",
			&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: isolate}})
	})
}

// findShards parses shard IDs and looks them up in the placement map.
func (a app) findShards(ctx context.Context, args []string) (shards []*placementv1.Shard, _ error) {
	ids, err := parseShardIDs(args)
	if err != nil {
		return nil, err
	}
	m, err := a.Map(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		s := placement.ShardByID(m, id)
		if s == nil {
			return nil, noShard(id)
		}
		shards = append(shards, s)
	}
	return shards, nil
}

// migrate has the user confirm the described migration, starts it and, with --wait, waits for it to finish. next is
// the command to suggest if the request is rejected.
func (a app) migrate(ctx context.Context, description, next string, q *placementv1.StartMigrationRequest) error {
	if err := a.Confirm("this will migrate %s", description); err != nil {
		return err
	}
	r, err := a.Driver.StartMigration(ctx, q)
	if err != nil {
		return cli.WithHint(err, next)
	}
	h := r.Migration
	result := cli.Object{"operator": h.Id, "from_shard": h.FromShard, "to_shard": h.ToShard, "moved": a.Waits()}
	if !a.Waits() {
		return a.Printf(result, "started operator %d: migrating locks from shard %d to shard %d",
			h.Id, h.FromShard, h.ToShard)
	}
	p, err := a.waitForChanges(ctx, func(c change) bool { return c.id == h.Id })
	if err != nil {
		return err
	}
	for _, left := range placement.Selectors(placement.ShardByID(p.Map, h.FromShard)) {
		if slices.ContainsFunc(placement.DecodeSelectors(h.Names), left.Overlaps) {
			return cli.Failf("mortise shard balance history", "%s: migration incomplete: %s",
				a.Op, cli.OrDash(p.lastEvent(h.Id)))
		}
	}
	return a.Printf(result, "migrated locks from shard %d to shard %d", h.FromShard, h.ToShard)
}
