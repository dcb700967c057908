package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// recoveryPreview is the JSON output of recover without --unsafe.
type recoveryPreview struct {
	ClusterID        string        `json:"cluster_id"`
	LostShards       []uint32      `json:"lost_shards"`
	WithoutReplica   []uint32      `json:"without_replica"`
	UnreachableNodes []string      `json:"unreachable_nodes"`
	Survivors        []survivorRow `json:"survivors"`
}

func newRecover(a *app) *cobra.Command {
	var unsafe, yes bool
	var only []string
	var cluster, reason string
	c := &cobra.Command{
		Use:     "recover",
		Short:   "Recover shards after permanent quorum loss (unsafe)",
		GroupID: "run",
		Long: example(`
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

Without --unsafe, only lists the survivors, their last log entries and the replica
that would be selected. With --unsafe, asks for confirmation and then for the
cluster ID; in scripts, pass --yes and --cluster. Shards that have a leader are never
recovered, nor for 30 s those of which a majority is reachable.

A recovered shard has one replica until the cluster adds more. Restart a failed node
only if it can reach the recovered cluster; it then deletes its stale replicas and
rejoins.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	f := c.Flags()
	f.BoolVar(&unsafe, "unsafe", false, "perform the recovery, accepting possible data loss")
	f.StringSliceVar(&only, "shard", nil, "shards to recover, such as 3,4 (default: all without quorum)")
	f.BoolVar(&yes, "yes", false, "skip the first confirmation; --cluster skips the second")
	f.StringVar(&cluster, "cluster", "", "confirm with the cluster ID, or at least its first 8 digits")
	f.StringVar(&reason, "reason", "", "reason, recorded in the nodes' audit logs")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		var shards []uint32
		for _, text := range only {
			id, err := parseShardID(text)
			if err != nil {
				return err
			}
			shards = append(shards, id)
		}
		st, err := a.clusterStatus(cmd.Context(), "recover")
		if err != nil {
			return err
		}
		r, err := planRecovery(st).only(shards)
		if err != nil {
			return err
		}
		if len(r.lost) == 0 {
			a.logf("every shard has a reachable quorum; nothing to recover")
		}
		if !unsafe || len(r.lost) == 0 {
			return a.print(recoveryPreview{
				ClusterID: st.Map.ClusterId, LostShards: r.lost, WithoutReplica: r.noSurvivor,
				UnreachableNodes: r.unreachable, Survivors: r.survivors,
			}, "SHARD NODE REPLICA LAST-TERM LAST-INDEX LEADERLESS-FOR SELECTED", r.table())
		}
		if err := a.confirmRecovery(cmd, st.Map.ClusterId, r, yes, cluster); err != nil {
			return err
		}
		return a.recover(cmd.Context(), r, reason)
	}
	return c
}

// confirmRecovery prints the data loss warning and asks for both confirmations.
func (a *app) confirmRecovery(cmd *cobra.Command, id string, r recoveryPlan, yes bool, cluster string) error {
	var on []string
	for _, s := range r.best() {
		if !slices.Contains(on, s.Node) {
			on = append(on, s.Node)
		}
	}
	if len(on) == 0 {
		return a.noSurvivorError(r)
	}
	plan := fmt.Sprintf(`shards without quorum: %s. Unreachable nodes: %s.
If these nodes can be restarted, do that instead: it loses no data.
WARNING: each shard will restart from a single replica, on %s. Writes that did not reach
that replica are lost, so a recently granted lock can have two holders. Never restart the
failed nodes where they cannot reach the recovered cluster.`, formatRanges(r.lost), strings.Join(r.unreachable, ", "),
		strings.Join(on, ", "))
	if len(r.migrating) > 0 {
		plan += fmt.Sprintf(`
A migration involves %s. It is canceled, and such a shard restarts only once the
migration's other shard has a leader or is recovered too.`, formatShards(r.migrating))
	}
	if err := a.confirm(cmd, yes, plan); err != nil {
		return err
	}
	return a.confirmCluster(cmd, id, cluster, "mortise recover")
}

// recoveryResult is the JSON output of recover --unsafe.
type recoveryResult struct {
	Recovered []survivorRow `json:"recovered"`
}

// recover restarts each shard from its selected survivor, meta shard first, and waits for leaders.
func (a *app) recover(ctx context.Context, r recoveryPlan, reason string) error {
	all := r.best()
	for len(all) > 0 {
		n := len(all)
		if all[0].Shard == 0 {
			n = 1
		}
		q := &placementv1.RecoverShardsRequest{Actor: currentUser(), Reason: reason}
		for _, s := range all[:n] {
			q.Survivors = append(q.Survivors, &placementv1.Survivor{Shard: s.Shard, Replica: s.Replica})
		}
		if _, err := callPlacement(ctx, a, "recover", q, placementv1.PlacementServiceClient.RecoverShards); err != nil {
			return withHint(err, "mortise recover")
		}
		for _, s := range all[:n] {
			a.logf("recovering shard %d from the replica on %s", s.Shard, s.Node)
		}
		all = all[n:]
	}
	end := time.Now().Add(a.timeout)
	for {
		st, err := a.clusterStatus(ctx, "recover")
		if err != nil {
			return err
		}
		var waits []string
		for _, s := range r.best() {
			if slices.Contains(st.Health.ShardsWithoutLeader, s.Shard) {
				waits = append(waits, fmt.Sprint(s.Shard))
			}
		}
		if len(waits) == 0 {
			break
		}
		if time.Now().After(end) {
			next := "mortise cluster status --wait"
			if len(r.migrating) > 0 {
				next = "mortise operator ls" // names the shard that a recovery waits for
			}
			return &Error{
				Kind: Unreachable, Err: fmt.Errorf("shards %s have no leader yet", strings.Join(waits, ", ")),
				Next: next,
			}
		}
		if err := a.sleep(ctx, pollInterval/10); err != nil {
			return err
		}
	}
	if len(r.noSurvivor) > 0 {
		return a.noSurvivorError(r)
	}
	return a.printResult(recoveryResult{Recovered: r.best()}, plural(len(r.best()), "shard")+
		" recovered with one replica each; the cluster will add replicas as nodes allow")
}

// noSurvivorError returns the error for shards without a reachable replica.
func (a *app) noSurvivorError(r recoveryPlan) error {
	return &Error{
		Kind: Unreachable, Err: errors.New("no reachable replica of " + formatShards(r.noSurvivor)),
		Next: "start a node that has a replica, or see docs/operations.md",
	}
}
