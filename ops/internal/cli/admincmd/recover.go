package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

func newRecover(a app) *cobra.Command {
	c := &cobra.Command{
		Use:     "recover",
		Short:   "Recover shards after permanent quorum loss (unsafe)",
		GroupID: "run",
		Long: cli.Example(`
			mortise recover                              # list the survivors; changes nothing
			mortise recover --unsafe --reason 'host is gone'`) +
			`Restarts each shard that has lost quorum from its most up-to-date surviving replica.
If the failed nodes can be restarted with their data, do that instead: it loses
nothing.

Recovery discards writes that did not reach the survivor:
- A lock whose grant is lost can have two holders until the old holder's lease
  expires. New fencing tokens exceed all old ones, so stores that check tokens
  reject the old holder.
- A lock whose release is lost stays held until its session ends.

Holders and waiters known to the survivor are preserved, and every session gets a
full TTL to reconnect.

Without --unsafe, only lists the survivors, their last log entries, when they last
had a leader, and the replica that would be selected. If that time is long before the
outage, the node may have been replaced: look for the current nodes first. With
--unsafe, asks for confirmation and then for the cluster ID; in scripts, pass --yes
and --cluster. Shards that have a leader are never recovered, nor for 30 s those of
which a majority is reachable.

A recovered shard has one replica until the cluster adds more. Restart a failed node
only if it can reach the recovered cluster; it then deletes its stale replicas and
rejoins.
` + cli.ExitCodes(69),
	}
	unsafe := c.Flags().Bool("unsafe", false, "perform the recovery, accepting possible data loss")
	only := c.Flags().StringSlice("shard", nil, "shards to recover, such as 3,4 (default: all without quorum)")
	flags := cli.ChangeFlags{Reason: "recorded in the nodes' audit logs", Unsafe: true}
	return a.Change(c, flags, func(ctx context.Context, _ []string) error {
		shards, err := parseShardIDs(*only)
		if err != nil {
			return err
		}
		st, err := a.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		r, err := planRecovery(st).only(shards)
		if err != nil {
			return err
		}
		if len(r.lost) == 0 {
			a.Logf("every shard has a reachable quorum; nothing to recover")
		}
		if !*unsafe || len(r.lost) == 0 {
			return a.Print(cli.Object{
				"cluster_id": st.Map.ClusterId, "lost_shards": r.lost, "without_replica": r.noSurvivor,
				"unreachable_nodes": r.unreachable, "survivors": r.survivors,
			}, r.table())
		}
		if len(r.survivors) == 0 {
			return r.noSurvivorError()
		}
		if err := a.ConfirmDataLoss(r.warning(), st.Map.ClusterId, "mortise recover"); err != nil {
			return err
		}
		return a.recover(ctx, r)
	})
}

// warning describes the data loss.
func (r recoveryPlan) warning() string {
	var on []string
	for _, s := range r.best() {
		if !slices.Contains(on, s.Node) {
			on = append(on, s.Node)
		}
	}
	oldest := slices.MinFunc(r.best(), func(a, b survivorRow) int {
		return cmp.Compare(a.LastLeaderUnixMs, b.LastLeaderUnixMs)
	})
	text := fmt.Sprintf(`shards without quorum: %s. Unreachable nodes: %s.
If these nodes can be restarted, do that instead: it loses no data.
Last leader of shard %d, as far as %s knows: %s.
If the cluster has served locks much later, it may still run on other nodes. A recovery would
then create a second cluster that grants the same locks.
WARNING: each shard will restart from a single replica, on %s. Writes that did not reach
that replica are lost, so a recently granted lock can have two holders. Never restart the
failed nodes where they cannot reach the recovered cluster.`,
		cli.Ranges(r.lost), strings.Join(r.unreachable, ", "), oldest.Shard, oldest.Node, r.lastLeader(oldest),
		strings.Join(on, ", "))
	if len(r.migrating) > 0 {
		text += fmt.Sprintf(`
A migration involves %s. It is canceled, and such a shard restarts only once the
migration's other shard has a leader or is recovered too.`, cli.Shards(r.migrating))
	}
	return text
}

// recover restarts each shard from its selected survivor, meta shard first, and waits for leaders.
func (a app) recover(ctx context.Context, r recoveryPlan) error {
	for all := r.best(); len(all) > 0; {
		n := len(all)
		if all[0].Shard == 0 {
			n = 1
		}
		q := new(placementv1.RecoverShardsRequest)
		for _, s := range all[:n] {
			q.Survivors = append(q.Survivors, &placementv1.Survivor{Shard: s.Shard, Replica: s.Replica})
		}
		if _, err := a.Driver.RecoverShards(ctx, q); err != nil {
			return cli.WithHint(err, "mortise recover")
		}
		for _, s := range all[:n] {
			a.Logf("recovering shard %d from the replica on %s", s.Shard, s.Node)
		}
		all = all[n:]
	}
	pending, err := a.Poll(ctx, a.Timeout, func() (string, error) {
		st, err := a.ClusterStatus(ctx)
		var leaderless []uint32
		for _, s := range r.best() {
			if slices.Contains(st.GetHealth().GetShardsWithoutLeader(), s.Shard) {
				leaderless = append(leaderless, s.Shard)
			}
		}
		if leaderless == nil {
			return "", err
		}
		return "no leader yet for " + cli.Shards(leaderless), nil
	})
	switch {
	case err != nil:
		return err
	case pending != "" && len(r.migrating) > 0: // operator ls names the shard that a recovery waits for
		return cli.Errorf(cli.Unreachable, "mortise operator ls", "%s", pending)
	case pending != "":
		return cli.Errorf(cli.Unreachable, "mortise shard ls", "%s", pending)
	case len(r.noSurvivor) > 0:
		return r.noSurvivorError()
	}
	return a.Printf(cli.Object{"recovered": r.best()},
		"%s recovered with one replica each; the cluster will add replicas as nodes allow",
		cli.Plural(len(r.best()), "shard"))
}

// noSurvivorError returns the error for shards without a reachable replica.
func (r recoveryPlan) noSurvivorError() error {
	return cli.Errorf(cli.Unreachable, "start a node that has a replica, or see docs/operate/recovery.md",
		"no reachable replica of %s", cli.Shards(r.noSurvivor))
}
